//! The earlier release's command line as a client.
//!
//! The CLI does not reveal a request before it sends it, so its calls cannot go into the history. It has accounts of
//! its own instead, and each result is compared with the only correct one.

use std::cell::RefCell;
use std::path::{Path, PathBuf};
use std::process::{Output, Stdio};

use anyhow::{Context as _, ensure};
use kindred_cli::cluster::{Cluster, REGIONS};
use kindred_cli::launcher;
use kindred_cli::output::exit;
use serde_json::Value;
use tokio::io::{AsyncBufReadExt as _, BufReader};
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
    fn command(&self, nodes: &[usize], args: &[&str]) -> Command {
        let addresses: Vec<_> = nodes.iter().map(|node| self.addresses[*node].as_str()).collect();
        let mut command = Command::from(launcher::command(&self.binary, None));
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
        let (command, error) = (args.join(" "), String::from_utf8_lossy(&output.stderr));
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

pub(super) struct OldCli<'a> {
    cli: &'a Cli,
    key_files: tempfile::TempDir,
    /// For each completed round, the sessions that its account must have.
    accounts: RefCell<Vec<Vec<Value>>>,
}

impl<'a> OldCli<'a> {
    pub(super) fn new(cli: &'a Cli) -> anyhow::Result<Self> {
        let key_files = tempfile::Builder::new().prefix("kindred-keys-").tempdir()?;
        Ok(Self { cli, key_files, accounts: RefCell::default() })
    }

    pub(super) fn rounds(&self) -> usize {
        self.accounts.borrow().len()
    }

    pub(super) async fn run_until_error(&self) -> anyhow::Error {
        loop {
            let number = self.rounds();
            match self.round(number).await {
                Ok(sessions) => self.accounts.borrow_mut().push(sessions),
                Err(error) => return error.context(format!("the earlier CLI failed on account cli-{number}")),
            }
        }
    }

    /// Checks that every account still has the sessions that its round left.
    pub(super) async fn verify_accounts(&self) -> anyhow::Result<()> {
        for (number, sessions) in self.accounts.take().iter().enumerate() {
            self.expect_sessions(&[0, 1, 2], &self.key_file(number, "phone"), sessions).await?;
        }
        Ok(())
    }

    fn key_file(&self, number: usize, device: &str) -> String {
        self.key_files.path().join(format!("{number}-{device}.json")).display().to_string()
    }

    /// Registers an account, links two devices and unlinks one. Returns the remaining sessions.
    async fn round(&self, number: usize) -> anyhow::Result<Vec<Value>> {
        // Successive rounds cover every combination of first node and home region.
        let (nodes, home) = (&[0, 1, 2].map(|node| (node + number) % 3), REGIONS[number / 3 % 3]);
        let [phone, laptop, tablet] = ["phone", "laptop", "tablet"].map(|device| self.key_file(number, device));
        let (cli, account) = (self.cli, format!("cli-{number}"));
        let registered = cli.json(nodes, &["phone", "--keys", &phone, "register", &account, "--home", home]).await?;
        let mut sessions = vec![registered["session"].clone()];
        for companion in [&laptop, &tablet] {
            sessions.push(self.link(nodes, &phone, companion).await?);
        }
        self.expect_sessions(nodes, &phone, &sessions).await?;
        cli.expect(exit::OK, nodes, &["token", "--keys", &laptop]).await?;

        let ended = sessions.remove(1);
        cli.json(nodes, &["phone", "--keys", &phone, "unlink", ended.as_str().unwrap_or_default()]).await?;
        let refusal = cli.expect(exit::REFUSED, nodes, &["token", "--keys", &laptop]).await?.stderr;
        let refusal = String::from_utf8_lossy(&refusal);
        ensure!(refusal.contains("SIGNED_OUT"), "the token of an unlinked device was refused with: {refusal}");
        cli.expect(exit::OK, nodes, &["token", "--keys", &tablet]).await?;
        self.expect_sessions(nodes, &phone, &sessions).await?;

        let shown = cli.json(nodes, &["ctl", "account", &account, "show"]).await?;
        ensure!(shown["sessions"] == 2 && shown["home_region"] == home, "`ctl account show` printed {shown}");
        for (subject, key) in [("node", "nodes"), ("shard", "shards"), ("keys", "keys")] {
            let listed = cli.json(nodes, &["ctl", subject, "list"]).await?;
            ensure!(listed[key].as_array().is_some_and(|all| all.len() >= 3), "`ctl {subject} list` printed {listed}");
        }
        Ok(sessions)
    }

    /// Links a companion and returns its session, on which both devices must agree.
    async fn link(&self, nodes: &[usize], phone: &str, companion: &str) -> anyhow::Result<Value> {
        let args = ["companion", "--keys", companion];
        let mut child = self.cli.command(nodes, &args).stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
        let mut events = BufReader::new(child.stdout.take().context("the companion has no output")?).lines();
        let offered: Value = serde_json::from_str(&events.next_line().await?.unwrap_or_default()).unwrap_or_default();
        let mut receipt = Value::Null;
        if let Some(qr) = offered["qr"].as_str() {
            receipt = self.cli.json(nodes, &["phone", "--keys", phone, "pair", "--yes", qr]).await?;
        }
        let mut last = Value::Null;
        while let Some(line) = events.next_line().await? {
            last = serde_json::from_str(&line)?;
        }
        let Output { status, stderr, .. } = child.wait_with_output().await?;
        ensure!(status.success(), "`kindred companion`: {status}: {}", String::from_utf8_lossy(&stderr));
        let session = receipt["session"].clone();
        ensure!(session.is_string() && last["session"]["session"] == session, "the devices saw {receipt} and {last}");
        Ok(session)
    }

    async fn expect_sessions(&self, nodes: &[usize], phone: &str, expected: &[Value]) -> anyhow::Result<()> {
        let listed = self.cli.json(nodes, &["phone", "--keys", phone, "list"]).await?;
        let sessions = listed["sessions"].as_array().into_iter().flatten().map(|session| &session["session"]);
        ensure!(sessions.eq(expected), "expected the sessions {}, but found {listed}", Value::from(expected));
        Ok(())
    }
}
