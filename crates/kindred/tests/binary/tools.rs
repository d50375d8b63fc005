//! Dispatch from `kindred` to the tools, which are separate programs.

use std::process::{Command, Output};

const KINDRED: &str = env!("CARGO_BIN_EXE_kindred");

/// Runs `kindred` from a directory of its own, with `bin` in it as the `PATH` and a shell installed at `tool`.
fn run(tool: &str, arguments: &[&str]) -> Output {
    let dir = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).unwrap();
    let kindred = dir.path().join("kindred");
    let bin = dir.path().join("bin");
    std::fs::create_dir(&bin).unwrap();
    std::fs::hard_link(KINDRED, &kindred).unwrap();
    std::os::unix::fs::symlink("/bin/sh", dir.path().join(tool)).unwrap();
    Command::new(kindred).args(arguments).env("PATH", bin).output().unwrap()
}

#[test]
fn a_tool_receives_the_arguments_and_the_server_path_and_sets_the_exit_code() {
    for (command, tool) in [("sim", "sim"), ("demo", "kindred-demo"), ("bench", "bin/kindred-bench")] {
        let output = run(tool, &[command, "-c", "echo ${KINDRED_BIN##*/} $1 $2; exit 7", "sh", "--seed", "4"]);
        assert_eq!(String::from_utf8_lossy(&output.stdout), "kindred --seed 4\n", "{tool}");
        assert_eq!(output.status.code(), Some(7));
    }
}

#[test]
fn a_missing_tool_is_a_usage_error_that_names_the_installation_step_of_the_readme() {
    let output = run("kindred-demo", &["sim", "run"]);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{error}");
    let step = error.split('`').nth(1).unwrap();
    assert!(step.ends_with("kindred-simulations") && include_str!("../../../../README.md").contains(step), "{error}");
}

#[test]
#[cfg(feature = "tools")]
fn help_comes_from_the_tool_and_shows_it_as_a_subcommand() {
    for tool in ["demo", "chaos", "bench"] {
        for arguments in [[tool, "--help"], ["help", tool]] {
            let help = String::from_utf8(Command::new(KINDRED).args(arguments).output().unwrap().stdout).unwrap();
            assert!(help.contains(&format!("Usage: kindred {tool} [OPTIONS]")), "{help}");
        }
    }
}
