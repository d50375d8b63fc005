//! Runs `kindred ctl backup` as child processes.

use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use serde::Deserialize;
use tokio::process::Command;

use crate::harness::cluster::TestCluster;

#[derive(Deserialize)]
pub(super) struct Saved {
    cluster: String,
    pub(super) bytes: u64,
    pub(super) archive: Option<String>,
    pub(super) archive_problem: Option<String>,
}

#[derive(Deserialize)]
pub(super) struct Restored {
    pub(super) new_incarnation: u64,
}

pub(super) struct Commands {
    program: PathBuf,
    /// The arguments that name the backups' directory and key.
    location: [OsString; 3],
    /// The arguments that reach the cluster.
    connection: [OsString; 4],
}

impl Commands {
    /// Creates a backup key in the cluster's directory, which also gets the backups.
    pub(super) async fn new(program: &Path, cluster: &TestCluster) -> anyhow::Result<Self> {
        let local = &cluster.local;
        let key = local.root.join("backup.key");
        let tls = local.tls.as_ref().context("the cluster has no certificates")?;
        let commands = Self {
            program: program.to_owned(),
            location: [local.root.join("backups").into(), "--backup-key".into(), key.clone().into()],
            connection: ["--address".into(), local.gateways().join(",").into(), "--tls".into(), tls.into()],
        };
        run(commands.command("key").arg("--out").arg(key)).await?;
        Ok(commands)
    }

    /// This also starts the log archive.
    pub(super) async fn save(&self) -> anyhow::Result<Saved> {
        Ok(serde_json::from_slice(&run(self.command("save").args(&self.location).args(&self.connection)).await?)?)
    }

    pub(super) async fn stop_archive(&self) -> anyhow::Result<()> {
        run(self.command("stop").args(&self.connection)).await.map(drop)
    }

    /// Restores into the data directory of the node with this configuration file.
    pub(super) async fn restore(&self, saved: &Saved, config: &Path) -> anyhow::Result<Restored> {
        let mut restore = self.command("restore");
        restore.args(&self.location).args(["--without-archive", "--accept-loss", &saved.cluster]);
        Ok(serde_json::from_slice(&run(restore.arg("--config").arg(config)).await?)?)
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::from(kindred_launcher::command(&self.program, None));
        command.args(["ctl", "backup", name, "--output", "json"]).stdin(Stdio::null()).kill_on_drop(true);
        command
    }
}

/// Returns the standard output.
async fn run(command: &mut Command) -> anyhow::Result<Vec<u8>> {
    let output = command.output().await?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "`kindred ctl backup` failed: {}", stderr.trim_end());
    Ok(output.stdout)
}
