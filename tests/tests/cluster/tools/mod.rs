//! Tests of `kindred bench`, `demo` and `chaos`. They depend on timing, so each holds [`MACHINE_LOCK`] exclusively.

mod bench;
mod demo;
mod kills;
mod regions;
mod scale;

use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use kindred_tests::MACHINE_LOCK;
use serde_json::Value;

/// Runs a tool with `dir` for its temporary files and asserts that it succeeds in time. Returns its process id and the
/// JSON report on its last line.
async fn run(arguments: &[&str], dir: &Path, timeout: Duration) -> (u32, Value) {
    let _exclusive = MACHINE_LOCK.write().await;
    let mut command = tokio::process::Command::from(kindred_tests::kindred().unwrap());
    command.args(arguments).args(["--output", "json"]).env("TMPDIR", dir);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
    let child = command.kill_on_drop(true).spawn().unwrap();
    let pid = child.id().unwrap();
    let output = tokio::time::timeout(timeout, child.wait_with_output()).await.expect("the tool timed out").unwrap();
    let stdout = String::from_utf8_lossy(&output.stdout);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{}\n{stdout}\n{stderr}", output.status);
    (pid, serde_json::from_str(stdout.lines().last().unwrap()).unwrap())
}
