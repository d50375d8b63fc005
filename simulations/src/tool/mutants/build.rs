//! Finds or builds a simulator with mutants.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use crate::tool::child;
use crate::tool::output::Exit;

/// Returns the path of the binary. Cargo's diagnostics go to standard error.
pub async fn build(repository: &Path) -> anyhow::Result<PathBuf> {
    if cfg!(kindred_mutants) {
        return child::current_exe();
    }
    let script = repository.join("scripts/sim");
    let mut command = tokio::process::Command::new(&script);
    command.arg("--path").stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true);
    let cannot_run = |error| Exit::usage(format!("cannot run {}: {error}", script.display()));
    let output = command.spawn().map_err(cannot_run)?.wait_with_output().await?;
    if !output.status.success() {
        return Err(Exit::broken(format!("the mutant build failed; to repeat it: {} --path", script.display())));
    }
    Ok(String::from_utf8(output.stdout)?.trim_end().into())
}
