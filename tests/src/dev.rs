//! Runs `kindred dev`.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
use tokio::process::{Child, Command};
use tokio::time::timeout;

use crate::{WAIT_TIMEOUT, kindred};

/// Longer than `kindred dev` itself waits for its nodes.
const START_TIMEOUT: Duration = Duration::from_secs(75);

/// A running `kindred dev`. Dropping it kills the process, and its nodes follow.
pub struct DevCluster {
    /// What it printed with `--output json`.
    pub info: Value,
    child: Child,
}

impl DevCluster {
    /// Starts `kindred dev` with these flags and waits until its nodes serve.
    pub async fn start(flags: &[&str]) -> anyhow::Result<Self> {
        Self::start_as(kindred()?, flags).await
    }

    /// Like [`Self::start`], with the environment of `kindred`.
    pub async fn start_as(kindred: std::process::Command, flags: &[&str]) -> anyhow::Result<Self> {
        let mut command = Command::from(kindred);
        command.args(["dev", "--output", "json"]).args(flags).stdout(Stdio::piped()).kill_on_drop(true);
        let mut child = command.spawn()?;
        let mut lines = BufReader::new(child.stdout.take().context("no standard output")?).lines();
        let line = timeout(START_TIMEOUT, lines.next_line()).await??.context("`kindred dev` exited early")?;
        let info: Value = serde_json::from_str(&line)?;
        ensure!(info["nodes"].is_array(), "`kindred dev` printed {info}");
        Ok(Self { info, child })
    }

    /// Each node's address for this listener: `gateway`, `operations` or `web`.
    pub fn addresses(&self, listener: &str) -> Vec<String> {
        let nodes = self.info["nodes"].as_array().into_iter().flatten();
        nodes.filter_map(|node| node[listener].as_str()).map(str::to_owned).collect()
    }

    /// A `kindred` command with the environment variables that `kindred dev` suggests.
    pub fn command(&self) -> anyhow::Result<std::process::Command> {
        let mut command = kindred()?;
        command.env("KINDRED_ADDRESS", self.addresses("gateway").join(","));
        command.envs(self.info["tls"].as_str().map(|dir| ("KINDRED_TLS", dir)));
        Ok(command)
    }

    /// Sends SIGTERM and waits for a successful exit.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        let pid = self.child.id().and_then(|id| Pid::from_raw(id.cast_signed())).context("already stopped")?;
        kill_process(pid, Signal::TERM)?;
        let status = timeout(WAIT_TIMEOUT, self.child.wait()).await??;
        ensure!(status.success(), "`kindred dev` ended with {status}");
        Ok(())
    }
}
