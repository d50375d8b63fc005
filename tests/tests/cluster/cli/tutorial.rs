//! Runs the commands of `docs/tutorial.md`.

use std::process::Stdio;

use kindred_tests::{binary, run_test};
use rustix::process::{Pid, Signal, kill_process_group};
use tokio::process::Command;

const TUTORIAL: &str = include_str!("../../../../docs/tutorial.md");

/// Kills the shell and everything it started, also if the test times out.
struct ProcessGroup(Pid);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        let _ = kill_process_group(self.0, Signal::KILL);
    }
}

#[tokio::test]
async fn tutorial_commands_succeed() {
    run_test(async {
        let script: String = TUTORIAL.split("```").filter_map(|block| block.strip_prefix("sh\n")).collect();
        let dir = tempfile::tempdir().unwrap();
        let path = format!("{}:{}", binary().unwrap().parent().unwrap().display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        bash.args(["-exc", &script]).current_dir(&dir).env_clear().env("PATH", path).env("TMPDIR", dir.path());
        let bash = bash.process_group(0).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let bash = bash.spawn().unwrap();
        let _group = ProcessGroup(Pid::from_raw(bash.id().unwrap().cast_signed()).unwrap());

        let output = bash.wait_with_output().await.unwrap();
        let stdout = String::from_utf8_lossy(&output.stdout);
        let stderr = String::from_utf8_lossy(&output.stderr);
        assert!(output.status.success(), "{stdout}\n{stderr}");
        for expected in ["USER_UNLINKED_FROM_PRIMARY", "refused with exit code 3", "from amsterdam", "desktop"] {
            assert!(stdout.contains(expected), "no `{expected}` in:\n{stdout}");
        }
    })
    .await;
}
