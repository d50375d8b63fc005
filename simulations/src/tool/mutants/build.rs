//! Builds the simulator with mutants. It does not depend on RocksDB, so this takes a minute or two.

use std::path::{Path, PathBuf};

use crate::tool::output::Exit;

/// Repeats the flags of .cargo/config.toml, which `RUSTFLAGS` overrides, and enables the mutants.
const FLAGS: &str = "--cfg tokio_unstable --cfg kindred_mutants";

/// Builds the binary and returns its path. Cargo's diagnostics go to standard error.
pub async fn build(repository: &Path) -> anyhow::Result<PathBuf> {
    let target = target_dir();
    eprintln!("building the simulator with mutants in {}", target.display());
    let status = tokio::process::Command::new("cargo")
        .args(["build", "--quiet", "-p", "kindred-simulations", "--bin", "sim"])
        .current_dir(repository)
        .env("RUSTFLAGS", FLAGS)
        .env("CARGO_TARGET_DIR", &target)
        .stdin(std::process::Stdio::null())
        .stdout(std::process::Stdio::null())
        .kill_on_drop(true)
        .status()
        .await
        .map_err(|error| Exit::usage(format!("cannot run cargo: {error}")))?;
    if !status.success() {
        return Err(Exit::broken(format!(
            "the mutant build failed; to repeat it: cd {} && CARGO_TARGET_DIR={} RUSTFLAGS='{FLAGS}' cargo build \
             -p kindred-simulations --bin sim",
            repository.display(),
            target.display()
        )));
    }
    Ok(target.join("debug/sim"))
}

/// The mutant build's own target directory. Switching `RUSTFLAGS` in a shared one would rebuild everything each time.
fn target_dir() -> PathBuf {
    let named = std::env::var_os("KINDRED_MUTANTS_TARGET_DIR").map(PathBuf::from);
    let home = || std::env::var_os("HOME").map(PathBuf::from).unwrap_or_else(std::env::temp_dir);
    named.unwrap_or_else(|| home().join(".cache/kindred/mutants"))
}
