//! The scripts that select and run the suites, in a scratch repository whose suites only record that they ran.

use std::fs;
use std::process::Command;

use crate::root;

const MAKEFILE: &str = "\
test short long:
\t@printf '$@ ' >>../ran; [ ! -e ../fail-$@ ]
test-slow:
\t@scripts/run-suites '$(SLOW_SUITES)'
";

struct Repository(tempfile::TempDir);

impl Repository {
    fn new() -> Self {
        let home = tempfile::tempdir().unwrap();
        let checkout = home.path().join("checkout");
        for dir in [".ci", "scripts", "tests"] {
            fs::create_dir_all(checkout.join(dir)).unwrap();
        }
        for script in [".ci/run", "scripts/run-suites", "scripts/rustc-wrapper"] {
            fs::copy(root().join(script), checkout.join(script)).unwrap();
        }
        fs::write(checkout.join("Makefile"), MAKEFILE).unwrap();
        fs::write(checkout.join("tests/slow-suites.txt"), "short 1 a|b\nlong 999 c\n").unwrap();
        let repository = Self(home);
        let commit = "git -c user.name=test -c user.email=test@example.invalid commit -m start";
        repository.check(&format!("touch a c && git init && git add . && {commit}"), true, "");
        repository
    }

    #[track_caller]
    fn check(&self, script: &str, passes: bool, suites: &str) {
        let home = self.0.path();
        fs::write(home.join("ran"), "").unwrap();
        let mut bash = Command::new("bash");
        bash.env_clear().env("PATH", std::env::var_os("PATH").unwrap()).env("HOME", home).env("CARGO_TARGET_DIR", home);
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
fn ci_runs_the_touched_suites_and_the_others_that_fit() {
    let repository = Repository::new();
    repository.check("touch ../fail-long; bash .ci/run", false, "test short long");
    repository.check("rm ../fail-long; bash .ci/run", true, "test short long");
    repository.check("bash .ci/run", true, "test short");
    repository.check("echo edit >c; bash .ci/run", true, "test long short");
}
