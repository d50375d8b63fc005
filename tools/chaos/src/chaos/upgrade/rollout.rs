//! The operator's side of an upgrade run: the restarts, the finalization and what must hold between them.

use std::time::Duration;

use anyhow::{Context as _, bail, ensure};
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_launcher::{NodeProcess, Signal};
use kindred_process::output::exit;
use tokio::time::{Instant, sleep};

use super::cli::Cli;
use super::metrics::{self, Counters};
use super::outcome::{Phase, RunRecord};
use crate::chaos::injector::Injector;
use crate::harness::millis;

/// A phase lasts until the workload has created this many sessions.
const SESSIONS_PER_PHASE: usize = 20;
/// Two comparisons of each of four shards with each of two peers.
const COMPARISONS_PER_NODE: u64 = 16;
/// So few that the logs are purged within a phase, and an empty node needs snapshots.
const SNAPSHOT_EVERY_ENTRIES: &str = "10";
const WAIT_TIMEOUT: Duration = Duration::from_secs(180);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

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
    pub(super) record: &'a mut RunRecord,
}

impl Rollout<'_, '_, '_> {
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        self.phase("last release".to_owned()).await?;
        let nodes = self.nodes();
        self.upgrade(&nodes, Stop::Terminate).await?;
        for (node, stop) in nodes.iter().zip([Stop::Kill, Stop::Terminate].into_iter().cycle()) {
            self.stop(*node, stop).await?;
            self.start(*node, self.old).await?;
            self.phase(format!("roll back {}", self.injector.cluster.nodes[*node].name)).await?;
        }
        self.upgrade(&nodes.iter().rev().copied().collect::<Vec<_>>(), Stop::Kill).await?;
        // More nodes than voters copy replicas as they balance them.
        let is_hidden = nodes.len() == usize::from(VOTERS_DEFAULT) && self.record.counters.snapshots_installed > 0;
        ensure!(!is_hidden, "a snapshot replaced state that checksums should have compared");

        self.send_snapshots(self.old, self.new).await.context("send snapshots to this release")?;
        self.send_snapshots(self.new, self.old).await.context("send snapshots to the last release")?;
        self.stop(0, Stop::Terminate).await?;
        self.start(0, self.new).await?;
        self.finalize().await?;
        self.phase("finalized".to_owned()).await?;

        self.stop(0, Stop::Terminate).await?;
        self.old_binary_refuses_data(0).await.context("start the last release on a finalized data directory")?;
        self.old_binary_is_shut_out(0).await.context("start the last release on an empty data directory")?;
        self.start(0, self.new).await?;
        self.phase("after the refused rollback".to_owned()).await?;
        self.compare_checksums().await?;
        metrics::collect(&self.injector.cluster.nodes, &mut self.record.counters).await
    }

    fn nodes(&self) -> Vec<usize> {
        (0..self.injector.cluster.nodes.len()).collect()
    }

    fn node(&mut self, node: usize) -> &mut NodeProcess {
        &mut self.injector.cluster.nodes[node]
    }

    async fn upgrade(&mut self, order: &[usize], stop: Stop) -> anyhow::Result<()> {
        for (step, node) in order.iter().copied().enumerate() {
            self.stop(node, stop).await?;
            self.start(node, self.new).await?;
            self.phase(format!("upgrade {}", self.injector.cluster.nodes[node].name)).await?;
            if let Some(pending) = order.get(step + 1) {
                self.finalizing_is_refused(node, *pending).await?;
            }
        }
        // Each replica's state is now the work of both releases, which changed over at a different entry on each node.
        self.compare_checksums().await?;
        let status = self.new.json(&self.nodes(), &["ctl", "upgrade", "status"]).await?;
        ensure!(status["finalized"] == false, "the cluster version changed without an operator: {status}");
        Ok(())
    }

    /// Runs `sender` on all nodes but the first, which loses its data and starts with `receiver`.
    async fn send_snapshots(&mut self, sender: &Cli, receiver: &Cli) -> anyhow::Result<()> {
        for node in self.nodes() {
            self.stop(node, Stop::Terminate).await?;
            self.node(node).set_binary(&sender.binary);
            self.node(node).set_env("KINDRED_RAFT__SNAPSHOT_EVERY_ENTRIES", SNAPSHOT_EVERY_ENTRIES);
            self.injector.start(node)?;
            self.injector.heal().await?;
        }
        self.phase("purge the logs".to_owned()).await?;
        self.stop(0, Stop::Kill).await?;
        std::fs::remove_dir_all(self.node(0).dir.join("data"))?;
        self.start(0, receiver).await?;
        self.phase("snapshots to the other release".to_owned()).await?;
        self.compare_checksums().await?;
        ensure!(Counters::read(self.node(0)).await?.snapshots_installed > 0, "the empty node received no snapshot");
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
        let before = world.session_count();
        let sessions = wait_for(&format!("{SESSIONS_PER_PHASE} sessions in phase `{name}`"), async || {
            Ok(Some(world.session_count() - before).filter(|sessions| *sessions >= SESSIONS_PER_PHASE))
        })
        .await?;
        // A node that reports ready but does not replicate would otherwise go unnoticed behind the others.
        self.await_replication().await.with_context(|| format!("phase `{name}`"))?;
        eprintln!("{name}: {sessions} sessions");
        self.record.phases.push(Phase { name, sessions, duration_ms: millis(started.elapsed()) });
        Ok(())
    }

    /// Waits until every node has applied, in each of its shards, what any node has applied now.
    async fn await_replication(&self) -> anyhow::Result<()> {
        let failpoints = &self.injector.failpoints;
        let is_partial = self.nodes().len() > usize::from(VOTERS_DEFAULT);
        let targets: Vec<_> = failpoints.status().await.into_iter().flatten().flatten().collect();
        wait_for("every replica to catch up", async || {
            let has_caught_up = failpoints.status().await.iter().all(|node| {
                let mut replicas = node.iter().flatten();
                // With more nodes than voters, the balancer decides which shards a node has.
                let has_shards = node.as_ref().is_some_and(|own| {
                    is_partial || targets.iter().all(|it| own.iter().any(|own| own.shard == it.shard))
                });
                has_shards
                    && replicas.all(|own| {
                        targets.iter().all(|it| it.shard != own.shard || own.applied_index >= it.applied_index)
                    })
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
        let output = output.context("finalize while a node runs the last release")?;
        let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).into_owned();
        let name = &self.node(pending).name;
        ensure!(text.contains(&format!("node {name} supports only")), "the refusal does not name {name}: {text}");
        Ok(())
    }

    async fn finalize(&self) -> anyhow::Result<()> {
        self.new.json(&self.nodes(), &["ctl", "upgrade", "finalize"]).await?;
        wait_for("every data directory to record the cluster version", async || {
            let status = self.new.json(&self.nodes(), &["ctl", "upgrade", "status"]).await?;
            ensure!(status["finalized"] == true, "the upgrade is not finalized: {status}");
            ensure!(status["cluster_version"] == ClusterVersion::LATEST.0, "the version is not the latest: {status}");
            let nodes = status["nodes"].as_array().into_iter().flatten();
            let recorded = nodes.filter(|node| node["cluster_version"] == status["target_version"]).count();
            Ok((recorded == self.nodes().len()).then_some(()))
        })
        .await
    }

    async fn old_binary_refuses_data(&mut self, node: usize) -> anyhow::Result<()> {
        let log = self.spawn_old(node)?;
        let process = self.node(node);
        let status = wait_for("it to exit", async || process.try_wait()).await?;
        let text = log.read()?;
        ensure!(!status.success() && text.contains("too old for the data directory"), "{status}: {text}");
        Ok(())
    }

    async fn old_binary_is_shut_out(&mut self, node: usize) -> anyhow::Result<()> {
        let dir = self.node(node).dir.clone();
        std::fs::rename(dir.join("data"), dir.join("data.finalized"))?;
        let log = self.spawn_old(node)?;
        wait_for("it to log that it is too old", async || Ok(log.read()?.contains("is too old").then_some(()))).await?;
        // Long enough to have joined, had the cluster let it.
        let world = self.injector.world;
        let net = self.injector.cluster.net.clone();
        let process = self.node(node);
        let enough = world.session_count() + SESSIONS_PER_PHASE;
        wait_for("the other nodes to serve", async || {
            ensure!(process.health(net.clone()).await.is_err(), "it is ready to serve");
            Ok((world.session_count() >= enough).then_some(()))
        })
        .await?;
        process.kill();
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

pub(super) async fn wait_for<T>(
    what: &str,
    mut poll: impl AsyncFnMut() -> anyhow::Result<Option<T>>,
) -> anyhow::Result<T> {
    let deadline = Instant::now() + WAIT_TIMEOUT;
    while Instant::now() < deadline {
        if let Some(value) = poll().await? {
            return Ok(value);
        }
        sleep(POLL_INTERVAL).await;
    }
    bail!("timed out after {} s waiting for {what}", WAIT_TIMEOUT.as_secs())
}
