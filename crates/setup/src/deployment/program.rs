//! Runs other `kindred` commands as child processes, so that their memory, signals and failures stay their own.

use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::Context as _;
use kindred_config::certificates::managed::ROOT_VARIABLE;
use kindred_process::output::{ErrorLine, Exit};
use kindred_reports::backup::{Backup, List};
use serde::de::{DeserializeOwned, IgnoredAny};
use tokio::process::Command;

use super::bundle::{BACKUP_CREDENTIALS, BACKUP_KEY};
use super::layout::Layout;
use super::{cluster, files};

/// `kindred` with these arguments and JSON output.
pub fn command(arguments: &[&str]) -> anyhow::Result<Command> {
    plain(&[arguments, &["--output", "json"]].concat())
}

/// `kindred` with these arguments. It inherits no variable that could point it at another cluster.
pub fn plain(arguments: &[&str]) -> anyhow::Result<Command> {
    // The link still works after an upgrade has replaced the program's file.
    let running = Path::new("/proc/self/exe");
    let mut command = Command::new(if running.exists() { PathBuf::from(running) } else { std::env::current_exe()? });
    for (name, _) in std::env::vars_os() {
        if ["KINDRED_", "AWS_"].iter().any(|prefix| name.to_string_lossy().starts_with(prefix)) {
            command.env_remove(name);
        }
    }
    command.arg0("kindred").args(arguments).stdin(Stdio::null()).kill_on_drop(true);
    Ok(command)
}

/// `kindred ctl`, with this machine's certificate, backup key and bucket credentials.
pub fn ctl(layout: &Layout, arguments: &[&str]) -> anyhow::Result<Command> {
    let mut command = command(&[&["ctl"], arguments].concat())?;
    command.env(ROOT_VARIABLE, &layout.root).env("KINDRED_ADDRESS", cluster::addresses(layout)?.join(","));
    command.env("KINDRED_BACKUP_KEY", layout.config(BACKUP_KEY));
    command.envs(files::read_variables(&layout.config(BACKUP_CREDENTIALS))?);
    Ok(command)
}

/// Returns the command's report, or its error with its exit code.
pub async fn run<Report: DeserializeOwned>(command: &mut Command) -> anyhow::Result<Report> {
    let output = command.output().await.context("cannot run kindred")?;
    if output.status.success() { Ok(serde_json::from_slice(&output.stdout)?) } else { Err(failure(&output)) }
}

/// Like [`run`], for a command whose report is not needed.
pub async fn succeed(command: &mut Command) -> anyhow::Result<()> {
    run::<IgnoredAny>(command).await.map(drop)
}

/// Like [`run`], for a check that prints its report even if it fails.
pub async fn report<Report: DeserializeOwned>(command: &mut Command) -> anyhow::Result<Report> {
    let output = command.output().await.context("cannot run kindred")?;
    serde_json::from_slice(&output.stdout).map_err(|_| failure(&output))
}

fn failure(output: &std::process::Output) -> anyhow::Error {
    let errors = String::from_utf8_lossy(&output.stderr);
    let last = errors.lines().last().unwrap_or_default();
    match serde_json::from_str::<ErrorLine>(last) {
        Ok(line) => Exit::from(line).into(),
        Err(_) => Exit::failed(format!("kindred ended with {}: {last}", output.status)),
    }
}

/// Runs `kindred ctl backup list`, and returns the backups, newest first.
pub async fn list_backups(list: &mut Command) -> anyhow::Result<Vec<Backup>> {
    let mut backups = Vec::from_iter(run::<List>(list).await?.backups.into_iter().map(|listed| listed.backup));
    backups.sort_by_key(|backup| std::cmp::Reverse(backup.wall_ms));
    Ok(backups)
}
