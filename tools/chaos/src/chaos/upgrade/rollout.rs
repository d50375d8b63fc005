//! The operator's side of an upgrade run: the restarts, the finalization and what must hold between them.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_core::cluster::version::ClusterVersion;
use kindred_launcher::{NodeProcess, Signal};
use kindred_process::output::exit;
use tokio::time::{Instant, sleep};

use super::cli::Cli;
use super::metrics::{self, Counters};
use super::old_cli::OldCli;
use super::outcome::{Phase, RunRecord};
use crate::chaos::injector::Injector;
use crate::harness::millis;

const NODES: [usize; 3] = [0, 1, 2];
/// A phase lasts until the workload has created this many sessions, and the earlier CLI has finished this many rounds.
/// The first round may have begun in the previous phase; the other three start at each of the nodes.
const SESSIONS_PER_PHASE: usize = 20;
const ROUNDS_PER_PHASE: usize = 4;
/// Two comparisons of each of four shards with each of two peers.
const COMPARISONS_PER_NODE: u64 = 16;
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// How release 0.1.0 and later releases refuse a data directory with a higher cluster version.
const DATA_REFUSALS: [&str; 2] = ["format version of a record", "too old for the data directory"];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Stop {
    Terminate,
    /// Leaves a write-ahead log that the other release has to replay.
    Kill,
}

pub(super) struct Rollout<'a, 'w, 'c> {
    pub(super) injector: &'a mut Injector<'w, 'c>,
    pub(super) old: &'a Cli,
    pub(super) new: &'a Cli,
    pub(super) old_cli: &'a OldCli<'a>,
    pub(super) record: &'a mut RunRecord,
}

impl Rollout<'_, '_, '_> {
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        self.phase("earlier release".to_owned()).await?;
        let raises_version = self.raises_cluster_version().await?;
        self.upgrade(NODES, Stop::Terminate, raises_version).await?;
        for (node, stop) in NODES.into_iter().zip([Stop::Kill, Stop::Terminate, Stop::Kill]) {
            self.stop(node, stop).await?;
            self.start(node, self.old).await?;
            self.phase(format!("roll back {}", self.injector.cluster.nodes[node].name)).await?;
        }
        self.upgrade([2, 1, 0], Stop::Kill, raises_version).await?;
        self.finalize().await?;
        self.phase("finalized".to_owned()).await?;

        self.stop(0, Stop::Terminate).await?;
        if raises_version {
            self.old_binary_refuses_data(0).await.context("start the earlier release on a finalized data directory")?;
            self.old_binary_is_shut_out(0).await.context("start the earlier release on an empty data directory")?;
            self.start(0, self.new).await?;
            self.phase("after the refused rollback".to_owned()).await?;
        } else {
            self.start(0, self.old).await?;
            self.phase("roll back after finalizing".to_owned()).await?;
        }
        self.compare_checksums().await?;
        metrics::collect(&self.injector.cluster.nodes, &mut self.record.counters).await
    }

    fn node(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.injector.cluster.nodes[node]
    }

    /// Whether this release has a cluster version that the earlier one lacks. Otherwise there is nothing to finalize,
    /// and a rollback must stay possible.
    async fn raises_cluster_version(&self) -> anyhow::Result<bool> {
        let output = self.old.command(&NODES, &["ctl", "upgrade", "status"]).output().await?;
        // A release that supports only cluster version 1 does not know the command.
        if output.status.code() == Some(exit::USAGE.into()) {
            return Ok(true);
        }
        let status = self.old.json(&NODES, &["ctl", "upgrade", "status"]).await?;
        Ok(status["target_version"] != ClusterVersion::LATEST.0)
    }

    async fn upgrade(&mut self, order: [usize; 3], stop: Stop, raises_version: bool) -> anyhow::Result<()> {
        for (step, node) in order.into_iter().enumerate() {
            self.stop(node, stop).await?;
            self.start(node, self.new).await?;
            self.phase(format!("upgrade {}", self.injector.cluster.nodes[node].name)).await?;
            if let Some(pending) = order.get(step + 1).filter(|_| raises_version) {
                self.finalizing_is_refused(node, *pending).await?;
            }
        }
        // Each replica's state is now the work of both releases, which changed over at a different entry on each node.
        self.compare_checksums().await?;
        let status = self.new.json(&NODES, &["ctl", "upgrade", "status"]).await?;
        ensure!(status["finalized"] == !raises_version, "the cluster version changed without an operator: {status}");
        Ok(())
    }

    async fn stop(&mut self, node: usize, stop: Stop) -> anyhow::Result<()> {
        metrics::collect(&self.injector.cluster.nodes[node..=node], &mut self.record.counters).await?;
        let world = self.injector.world;
        let process = self.node(node);
        let name = process.name.clone();
        world.note_kill("chaos", node, "upgrade", None, None);
        if stop == Stop::Kill {
            process.kill();
            return Ok(());
        }
        process.signal(Signal::TERM)?;
        let status = wait_for(&format!("{name} to stop"), async || process.try_wait()).await?;
        ensure!(status.success(), "node {name} ended with {status} after SIGTERM");
        Ok(())
    }

    async fn start(&mut self, node: usize, release: &Cli) -> anyhow::Result<()> {
        self.node(node).set_binary(&release.binary);
        self.injector.start(node)?;
        self.injector.heal().await
    }

    /// Lets the clients work with the current mix of releases.
    async fn phase(&mut self, name: String) -> anyhow::Result<()> {
        let world = self.injector.world;
        let started = Instant::now();
        let before = (world.session_count(), self.old_cli.rounds());
        let what = format!("{SESSIONS_PER_PHASE} sessions and {ROUNDS_PER_PHASE} CLI rounds in phase `{name}`");
        let (sessions, cli_rounds) = wait_for(&what, async || {
            let sessions = world.session_count() - before.0;
            let rounds = self.old_cli.rounds() - before.1;
            Ok((sessions >= SESSIONS_PER_PHASE && rounds >= ROUNDS_PER_PHASE).then_some((sessions, rounds)))
        })
        .await?;
        // A node that reports ready but does not replicate would otherwise go unnoticed behind the other two.
        self.await_replication().await.with_context(|| format!("phase `{name}`"))?;
        eprintln!("{name}: {sessions} sessions, {cli_rounds} rounds of the earlier CLI");
        self.record.phases.push(Phase { name, sessions, cli_rounds, duration_ms: millis(started.elapsed()) });
        Ok(())
    }

    /// Waits until every node has applied, in every shard, what any node has applied now.
    async fn await_replication(&self) -> anyhow::Result<()> {
        let failpoints = &self.injector.failpoints;
        let targets: Vec<_> = failpoints.status().await.into_iter().flatten().flatten().collect();
        wait_for("every replica to catch up", async || {
            let has_caught_up = failpoints.status().await.iter().all(|node| {
                let replicas = node.iter().flatten();
                let applied = |shard| replicas.clone().find(|own| own.shard == shard).map(|own| own.applied_index);
                node.is_some() && targets.iter().all(|target| applied(target.shard) >= Some(target.applied_index))
            });
            Ok(has_caught_up.then_some(()))
        })
        .await
    }

    async fn compare_checksums(&self) -> anyhow::Result<()> {
        for node in &self.injector.cluster.nodes {
            let name = &node.name;
            let counters = wait_for(&format!("{name} to compare state checksums"), async || {
                Ok(Some(Counters::read(node).await?).filter(|now| now.checksum_comparisons >= COMPARISONS_PER_NODE))
            })
            .await?;
            ensure!(counters.checksum_mismatches == 0, "the state of {name} differs from that of a peer");
        }
        Ok(())
    }

    async fn finalizing_is_refused(&mut self, upgraded: usize, pending: usize) -> anyhow::Result<()> {
        let output = self.new.expect(exit::REFUSED, &[upgraded], &["ctl", "upgrade", "finalize"]).await;
        let output = output.context("finalize while a node runs the earlier release")?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let name = &self.node(pending).name;
        ensure!(text.contains(&format!("node {name} supports only")), "the refusal does not name {name}: {text}");
        Ok(())
    }

    async fn finalize(&self) -> anyhow::Result<()> {
        self.new.json(&NODES, &["ctl", "upgrade", "finalize"]).await?;
        wait_for("every data directory to record the cluster version", async || {
            let status = self.new.json(&NODES, &["ctl", "upgrade", "status"]).await?;
            ensure!(status["finalized"] == true, "the upgrade is not finalized: {status}");
            ensure!(status["cluster_version"] == ClusterVersion::LATEST.0, "the version is not the latest: {status}");
            let nodes = status["nodes"].as_array().into_iter().flatten();
            let recorded = nodes.filter(|node| node["cluster_version"] == status["target_version"]).count();
            Ok((recorded == NODES.len()).then_some(()))
        })
        .await
    }

    async fn old_binary_refuses_data(&mut self, node: usize) -> anyhow::Result<()> {
        let log = self.spawn_old(node)?;
        let process = self.node(node);
        let status = wait_for("it to exit", async || process.try_wait()).await?;
        let text = log.read()?;
        ensure!(!status.success() && DATA_REFUSALS.iter().any(|cause| text.contains(cause)), "{status}: {text}");
        Ok(())
    }

    async fn old_binary_is_shut_out(&mut self, node: usize) -> anyhow::Result<()> {
        self.old_cli.set_shut_out_node(Some(node)).await;
        let dir = self.node(node).dir.clone();
        std::fs::rename(dir.join("data"), dir.join("data.finalized"))?;
        let log = self.spawn_old(node)?;
        wait_for("it to log that it is too old", async || Ok(log.read()?.contains("is too old").then_some(()))).await?;
        // Long enough to have joined, had the cluster let it.
        let world = self.injector.world;
        let net = self.injector.cluster.net.clone();
        let process = self.node(node);
        let enough = world.session_count() + SESSIONS_PER_PHASE;
        wait_for("the other two nodes to serve", async || {
            ensure!(process.health(net.clone()).await.is_err(), "it is ready to serve");
            Ok((world.session_count() >= enough).then_some(()))
        })
        .await?;
        process.kill();
        self.old_cli.set_shut_out_node(None).await;
        std::fs::remove_dir_all(dir.join("data"))?;
        Ok(std::fs::rename(dir.join("data.finalized"), dir.join("data"))?)
    }

    fn spawn_old(&mut self, node: usize) -> anyhow::Result<LogTail> {
        let binary = &self.old.binary;
        let process = &mut self.injector.cluster.nodes[node];
        let tail = LogTail { start: std::fs::read(process.log())?.len(), path: process.log() };
        process.set_binary(binary);
        process.spawn().map(|()| tail)
    }
}

/// The part of a node's log that one process has written.
struct LogTail {
    path: std::path::PathBuf,
    start: usize,
}

impl LogTail {
    fn read(&self) -> anyhow::Result<String> {
        Ok(String::from_utf8_lossy(std::fs::read(&self.path)?.get(self.start..).unwrap_or_default()).into_owned())
    }
}

async fn wait_for<T>(what: &str, mut poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>) -> anyhow::Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        sleep(POLL_INTERVAL).await;
    }
    bail!("timed out after {} s waiting for {what}", WAIT_TIMEOUT.as_secs())
}
