//! The scripts that select and run the suites, in a scratch repository whose suites only record that they ran.

use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::process::Command;

use crate::root;

const SCRIPTS: &[&str] = &[
    ".ci/run",
    "scripts/affected",
    "scripts/rocksdb",
    "scripts/run-suites",
    "scripts/rustc-wrapper",
    "scripts/sim",
    "scripts/tool",
];

const MAKEFILE: &str = "\
test short long:
\t@printf '$@ ' >>../ran; [ ! -e ../fail-$@ ]
test-slow:
\t@scripts/run-suites '$(SLOW_SUITES)'
hook:
\t@bash ../hook
";

/// Like the real one, it writes the library before it has finished.
const MICROMAMBA: &str = r#"
printf "install " >>../ran
mkdir -p "$5/lib" && touch "$5/lib/librocksdb.so"
if [ -n "$INTERRUPT" ]; then kill $PPID; else sleep 0.2; fi
"#;

struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let checkout = home.path().join("checkout");
        for dir in [".ci", "scripts", "tests", "../bin"] {
            fs::create_dir_all(checkout.join(dir)).unwrap();
        }
        for script in SCRIPTS {
            fs::copy(root().join(script), checkout.join(script)).unwrap();
        }
        fs::write(checkout.join("Makefile"), MAKEFILE).unwrap();
        fs::write(checkout.join("tests/slow-suites.txt"), "short 1 a|b\nlong 999 c\n").unwrap();
        let repository = Self(home);
        let commit = "git -c user.name=test -c user.email=test@example.invalid commit -m start";
        repository.check(&format!("touch a c && git init -b main && git add . && {commit}"), true, "");
        repository
    }

    /// Puts a script on `PATH` in place of a program.
    fn stub(&self, program: &str, script: &str) {
        let path = self.0.path().join("bin").join(program);
        fs::write(&path, format!("#!/bin/sh\n{script}")).unwrap();
        fs::set_permissions(path, fs::Permissions::from_mode(0o755)).unwrap();
    }

    #[track_caller]
    fn check(&self, script: &str, passes: bool, suites: &str) {
        let home = self.0.path();
        fs::write(home.join("ran"), "").unwrap();
        let path = format!("{}/bin:{}", home.display(), std::env::var("PATH").unwrap());
        let mut bash = Command::new("bash");
        bash.env_clear().env("PATH", path).env("HOME", home).env("CARGO_TARGET_DIR", home);
        let output = bash.args(["-c", script]).current_dir(home.join("checkout")).output().unwrap();
        let ran = fs::read_to_string(home.join("ran")).unwrap();
        assert_eq!((output.status.success(), ran.trim()), (passes, suites), "{output:?}");
    }
}

#[test]
fn resuming_skips_only_what_has_passed_on_the_same_sources() {
    let repository = Repository::new();
    let resume = "scripts/run-suites --resume 'short long'";
    repository.check(&format!("touch ../fail-short; {resume}"), false, "short long");
    repository.check(&format!("rm ../fail-short; {resume}"), true, "short");
    repository.check(resume, true, "");
    repository.check(&format!("echo edit >a; {resume}"), true, "short long");
    repository.check(&format!("touch untracked; {resume}"), true, "short long");
    repository.check("touch ../fail-long; scripts/run-suites long", false, "long");
}

#[test]
fn a_failure_that_make_ignores_is_not_recorded_as_a_pass() {
    let repository = Repository::new();
    repository.check("touch ../fail-short; make --ignore-errors test-slow SLOW_SUITES=short", true, "short");
    repository.check("scripts/run-suites --resume short", false, "short");
}

#[test]
fn ci_runs_the_touched_suites_first() {
    let repository = Repository::new();
    repository.check("touch ../fail-long; CI_MINUTES=2000 bash .ci/run", false, "test short long");
    repository.check("rm ../fail-long; CI_MINUTES=2000 bash .ci/run", true, "test short long");
    repository.check("bash .ci/run", true, "test short");
    repository.check("echo edit >c; CI_MINUTES=2000 bash .ci/run", true, "test long short");
}

#[test]
fn a_touched_suite_that_does_not_fit_stays_due() {
    let repository = Repository::new();
    let run = |line: &str| format!("bash .ci/run >../said; grep -q {line} ../said");
    repository.check(&run("'Run: .*long'"), true, "test short");
    repository.check(&run("'Run: .*long'"), true, "test short");
    repository.check("CI_MINUTES=2000 bash .ci/run", true, "test short long");
    repository.check(&run("'Not touched.*long'"), true, "test short");
}

#[test]
fn a_concurrent_run_does_not_change_the_verdict() {
    let repository = Repository::new();
    let run = |other: &str| {
        format!("echo '{other}; scripts/run-suites short; true' >../hook; scripts/run-suites 'short hook'")
    };
    repository.check(&run("touch ../fail-short"), true, "short short");
    repository.check(&run("rm ../fail-short"), false, "short short");
}

#[test]
fn a_pass_on_edited_sources_does_not_count_for_the_original_ones() {
    let repository = Repository::new();
    repository.check("echo 'echo edit >a' >../hook; scripts/run-suites 'hook short'", true, "short");
    repository.check("git checkout a; scripts/run-suites --resume short", true, "short");
}

#[test]
fn suites_run_beside_untracked_entries_that_are_not_files() {
    Repository::new().check("ln -s nowhere lock; git worktree add nested; scripts/run-suites short", true, "short");
}

#[test]
fn sigterm_ends_the_running_suites() {
    let repository = Repository::new();
    repository.check("echo 'kill $RUNNER; sleep 20; echo orphan >>../ran' >../hook", true, "");
    // `check` waits for every process that has inherited descriptor 3.
    repository.check("RUNNER=$$ exec scripts/run-suites 'hook short' 3>&1", false, "");
}

#[test]
fn everything_runs_in_a_source_archive() {
    let repository = Repository::new();
    repository.check("mv .git ../git; CI_MINUTES=2000 bash .ci/run", true, "test short long");
    repository.check("scripts/affected >../ran", true, "test");
    // An enclosing repository says nothing about the files that it ignores.
    repository.check("mv ../git ../.git; echo '*' >../.gitignore; scripts/run-suites short", true, "short");
    repository.check("echo edit >a; scripts/run-suites --resume short", true, "short");
}

#[test]
fn ci_does_not_reuse_the_build_of_another_checkout() {
    let repository = Repository::new();
    let rebuilds = "touch -t 200001010000 lib.rs ../built; CI_BASE=HEAD bash .ci/run; [ lib.rs -nt ../built ]";
    repository.check(rebuilds, true, "test short");
    repository.check(rebuilds, false, "test short");
    repository.check(&format!("cp -R . ../other; cd ../other; {rebuilds}"), true, "test short");
}

#[test]
fn no_affected_suite_is_left_out() {
    let repository = Repository::new();
    let affected = |change: &str| format!("{change}; scripts/affected >../ran");
    repository.check("scripts/affected misspelled", false, "");
    repository.check(&affected("git mv Makefile moved.md"), true, "test");
    let android = "echo 'test-android 1 android' >tests/slow-suites.txt; mkdir android; touch android/new";
    repository.check(&affected(android), true, "test test-android");
    repository.check(&affected("git branch -m only-branch"), true, "test");
}

#[test]
fn rocksdb_is_installed_once_more_after_an_interruption() {
    let repository = Repository::new();
    repository.stub("micromamba", MICROMAMBA);
    repository.check("touch Cargo.lock; INTERRUPT=1 scripts/rocksdb", false, "install");
    repository.check("scripts/rocksdb & scripts/rocksdb && wait $!", true, "install");
}

#[test]
fn scripts_print_only_their_result_under_cdpath() {
    let repository = Repository::new();
    repository.stub("micromamba", MICROMAMBA);
    repository.stub("promtool", "");
    repository.check(r#"touch Cargo.lock; [ -d "$(CDPATH=. scripts/rocksdb)" ]"#, true, "install");
    repository.check(r#"[ -x "$(CDPATH=. scripts/tool promtool)" ]"#, true, "");
    repository.check("CDPATH=. scripts/affected >../ran", true, "test");
}

#[test]
fn the_simulator_shares_the_build_of_make_from_any_directory() {
    let repository = Repository::new();
    repository.stub("cargo", r#"[ "$RUSTC_WORKSPACE_WRAPPER" = "$(pwd -P)/scripts/rustc-wrapper" ]"#);
    repository.stub("sim", "");
    repository.check("mkdir -p target/debug; mv ../bin/sim target/debug; ln -s checkout ../link", true, "");
    repository.check("cd ..; CDPATH=. CARGO_TARGET_DIR=target link/scripts/sim run", true, "");
}

#[test]
fn the_wrapper_answers_the_probes_of_sccache() {
    let repository = Repository::new();
    repository.stub("rustc", r#"echo "rustc $*""#);
    repository.check("scripts/rustc-wrapper -vV >../ran", true, "rustc -vV");
    repository.check("scripts/rustc-wrapper --print=sysroot >../ran", true, "rustc --print=sysroot");
}

#[test]
fn the_timed_profile_has_every_test_that_the_others_omit() {
    let config: String = fs::read_to_string(root().join(".config/nextest.toml")).unwrap().split_whitespace().collect();
    let filter = |profile: &str| {
        let (_, rest) = config.split_once(&format!("[profile.{profile}]default-filter=")).unwrap();
        rest.trim_start_matches('"').split_once('"').unwrap().0
    };
    assert_eq!(filter("timed"), format!("not({})", ["pure", "system", "tools"].map(filter).join("|")));
}
