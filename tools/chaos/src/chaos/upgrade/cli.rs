//! Runs commands of either release against the cluster.

use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context as _, ensure};
use kindred_launcher::cluster::Cluster;
use kindred_process::output::exit;
use serde_json::Value;
use tokio::process::Command;

/// How often a command runs while its exit code says that the outcome is unknown.
const ATTEMPTS_MAX: usize = 5;

/// A `kindred` binary and the cluster that its commands go to.
pub(super) struct Cli {
    pub(super) binary: PathBuf,
    addresses: Vec<String>,
    tls: Option<PathBuf>,
}

impl Cli {
    pub(super) fn new(binary: &Path, cluster: &Cluster) -> Self {
        Self { binary: binary.to_owned(), addresses: cluster.gateways(), tls: cluster.tls.clone() }
    }

    /// A command that tries the given nodes in turn.
    pub(super) fn command(&self, nodes: &[usize], args: &[&str]) -> Command {
        let addresses: Vec<_> = nodes.iter().map(|node| self.addresses[*node].as_str()).collect();
        let mut command = Command::from(kindred_launcher::command(&self.binary, None));
        command.args(args).args(["--output", "json", "--address", &addresses.join(",")]);
        match &self.tls {
            Some(dir) => command.arg("--tls").arg(dir),
            None => command.arg("--plaintext"),
        };
        command.stdin(Stdio::null()).kill_on_drop(true);
        command
    }

    /// Runs a command and fails unless it ends with the exit code `expected`.
    pub(super) async fn expect(&self, expected: u8, nodes: &[usize], args: &[&str]) -> anyhow::Result<Output> {
        let mut output = self.command(nodes, args).output().await?;
        for _ in 1..ATTEMPTS_MAX {
            if output.status.code() == Some(exit::UNAVAILABLE.into()) {
                output = self.command(nodes, args).output().await?;
            }
        }
        let command = args.join(" ");
        let error = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.code() == Some(expected.into()), "`kindred {command}`: {}: {error}", output.status);
        Ok(output)
    }

    /// Runs a command that must succeed, and returns the last line of its output.
    pub(super) async fn json(&self, nodes: &[usize], args: &[&str]) -> anyhow::Result<Value> {
        let text = String::from_utf8(self.expect(exit::OK, nodes, args).await?.stdout)?;
        let line = text.lines().last().unwrap_or_default();
        serde_json::from_str(line).with_context(|| format!("`kindred {}` printed `{line}`", args.join(" ")))
    }
}
