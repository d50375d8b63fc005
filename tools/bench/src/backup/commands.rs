//! Runs `kindred ctl backup` as child processes, and measures their time and memory.

use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use anyhow::ensure;
use kindred_process::server_binary;
use serde_json::Value;
use tokio::process::Command;
use tokio::time::{Instant, sleep};

use crate::harness::{Harness, spinner};
use crate::loadgen::cpu::{peak_resident_bytes, resident_bytes};

const SAMPLE_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Clone, Copy, Debug, Default, serde::Serialize)]
pub(super) struct Step {
    pub(super) seconds: f64,
    /// The command's peak resident set, as last read before it exited.
    pub(super) peak_memory_bytes: u64,
    /// The largest resident set of any node while the command ran.
    pub(super) node_peak_memory_bytes: u64,
}

pub(super) struct Commands<'a> {
    harness: &'a Harness<'a>,
    location: PathBuf,
    key: PathBuf,
}

impl<'a> Commands<'a> {
    /// Creates `directory` with a backup key in it.
    pub(super) async fn create(harness: &'a Harness<'a>, directory: &Path) -> anyhow::Result<Self> {
        std::fs::create_dir(directory)?;
        let commands = Self::open(harness, directory);
        commands.run("key", command("key")?.arg("--out").arg(&commands.key)).await?;
        Ok(commands)
    }

    pub(super) fn open(harness: &'a Harness<'a>, directory: &Path) -> Self {
        Self { harness, location: directory.join("backups"), key: directory.join("backup.key") }
    }

    /// Also returns the command's output.
    pub(super) async fn save(&self, flags: &[&str]) -> anyhow::Result<(Step, Value)> {
        let mut save = self.on_location("save")?;
        self.run("save", self.on_cluster(save.args(flags))).await
    }

    pub(super) async fn stop_archive(&self) -> anyhow::Result<()> {
        self.run("stop", self.on_cluster(&mut command("stop")?)).await.map(drop)
    }

    pub(super) async fn verify(&self) -> anyhow::Result<Step> {
        Ok(self.run("verify", &mut self.on_location("verify")?).await?.0)
    }

    /// Restores as this node, but into another data directory.
    pub(super) async fn restore(&self, node: usize, flags: &[&str], data_dir: &Path) -> anyhow::Result<(Step, Value)> {
        let mut restore = self.on_location("restore")?;
        restore.args(flags).arg("--config").arg(self.harness.cluster.nodes[node].config());
        self.run("restore", restore.env("KINDRED_NODE__DATA_DIR", data_dir)).await
    }

    fn on_cluster<'c>(&self, command: &'c mut Command) -> &'c mut Command {
        command.args(["--address", &self.harness.cluster.gateways().join(",")]);
        match &self.harness.cluster.tls {
            Some(directory) => command.arg("--tls").arg(directory),
            None => command.arg("--plaintext"),
        }
    }

    fn on_location(&self, name: &str) -> anyhow::Result<Command> {
        let mut command = command(name)?;
        command.arg(&self.location).arg("--backup-key").arg(&self.key);
        Ok(command)
    }

    async fn run(&self, name: &str, command: &mut Command) -> anyhow::Result<(Step, Value)> {
        let bar = spinner(name);
        let started = Instant::now();
        let nodes = self.harness.pids();
        let child = command.spawn()?;
        let pid = child.id();
        let mut step = Step::default();
        let mut finished = std::pin::pin!(child.wait_with_output());
        let output = loop {
            tokio::select! {
                output = &mut finished => break output?,
                () = sleep(SAMPLE_INTERVAL) => {}
            }
            step.peak_memory_bytes = pid.and_then(peak_resident_bytes).unwrap_or(step.peak_memory_bytes);
            let in_nodes = nodes.iter().copied().filter_map(resident_bytes);
            step.node_peak_memory_bytes = in_nodes.fold(step.node_peak_memory_bytes, u64::max);
        };
        step.seconds = started.elapsed().as_secs_f64();
        bar.finish_and_clear();
        ensure!(output.status.success(), "{name} failed: {}", String::from_utf8_lossy(&output.stderr).trim_end());
        Ok((step, serde_json::from_slice(&output.stdout)?))
    }
}

fn command(name: &str) -> anyhow::Result<Command> {
    let mut command = Command::from(kindred_launcher::command(&server_binary()?, None));
    command.args(["ctl", "backup", name, "--output", "json"]);
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    Ok(command)
}
