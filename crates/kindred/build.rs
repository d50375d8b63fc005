//! Generates the gRPC services of `kindred edge`: its own check service and a subset of Envoy's `ext_authz`.

use std::error::Error;
use std::path::{Path, PathBuf};
use std::process::Command;

include!("../rocks/rpath.rs");

const SERVED: [&str; 2] = ["ext_authz.proto", "check.proto"];

fn main() -> Result<(), Box<dyn Error>> {
    add_rocksdb_rpath();
    SERVED.iter().for_each(|file| println!("cargo:rerun-if-changed=proto/{file}"));
    let mut served = protox::Compiler::new(["proto"])?;
    served.include_source_info(true).include_imports(true).open_files(SERVED)?;
    // For reflection.
    let out = PathBuf::from(std::env::var("OUT_DIR")?);
    std::fs::write(out.join("served_descriptor.bin"), served.encode_file_descriptor_set())?;
    let generated = tonic_prost_build::configure().build_client(false);
    generated.bytes(".").btree_map(".").compile_fds(served.file_descriptor_set())?;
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
