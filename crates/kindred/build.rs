//! Tells the program its commit and its optimization level.

use std::error::Error;
use std::path::Path;
use std::process::Command;

include!("../rocks/rpath.rs");

fn main() -> Result<(), Box<dyn Error>> {
    add_rocksdb_rpath();
    // Printed by `kindred opt-level` for benchmark reports.
    println!("cargo:rustc-env=BUILT_WITH_OPT_LEVEL={}", std::env::var("OPT_LEVEL")?);
    println!("cargo:rustc-env=KINDRED_COMMIT={}", commit().unwrap_or_default());
    Ok(())
}

/// The commit for `--version`: `$KINDRED_COMMIT` if it is set, as for a build without `.git`, or else Git's HEAD.
fn commit() -> Option<String> {
    println!("cargo:rerun-if-env-changed=KINDRED_COMMIT");
    if let Ok(commit) = std::env::var("KINDRED_COMMIT") {
        return Some(commit);
    }
    // The reflog grows whenever HEAD moves, whichever branch is checked out.
    let reflog = git(&["rev-parse", "--git-path", "logs/HEAD"]).filter(|path| Path::new(path).exists());
    reflog.iter().for_each(|path| println!("cargo:rerun-if-changed={path}"));
    git(&["rev-parse", "--short=7", "HEAD"])
}

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8(output.stdout).ok()?.trim().to_owned())
}
