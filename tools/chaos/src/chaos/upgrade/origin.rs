//! Gives a cluster a past: it begins with release 0.1.0, and the last release finalizes it. On the way, this release
//! meets the nodes that are below its cluster versions.

use std::path::Path;

use anyhow::{Context as _, ensure};
use kindred_core::cluster::version::ClusterVersion;
use kindred_launcher::NodeProcess;
use kindred_launcher::cluster::Cluster;
use kindred_process::output::exit;

use super::cli::Cli;
use super::rollout::wait_for;

const STATUS: [&str; 3] = ["ctl", "upgrade", "status"];

pub(super) struct Origin<'a> {
    pub(super) cluster: &'a mut Cluster,
    /// The binary of release 0.1.0.
    pub(super) first: &'a Path,
    pub(super) old: &'a Cli,
    pub(super) new: &'a Cli,
}

impl Origin<'_> {
    pub(super) async fn run(mut self) -> anyhow::Result<()> {
        self.begin().await?;
        self.migration_is_refused().await.context("start this release beside nodes of release 0.1.0")?;
        self.empty_node_stays_out().await.context("start this release on an empty data directory")?;
        self.migrated_node_stays_apart().await.context("migrate one node before the others")?;

        self.begin().await?;
        self.restart_all(&self.old.binary).await?;
        let finalize = ["ctl", "upgrade", "finalize"];
        wait_for("the last release to finalize", async || Ok(self.old.json(&[0], &finalize).await.ok())).await.map(drop)
    }

    /// Replaces the cluster with a new one of release 0.1.0.
    async fn begin(&mut self) -> anyhow::Result<()> {
        eprintln!("starting a cluster of release 0.1.0");
        self.cluster.kill_all();
        for node in &self.cluster.nodes {
            std::fs::remove_dir_all(node.dir.join("data"))?;
        }
        self.restart_all(self.first).await
    }

    async fn restart_all(&mut self, binary: &Path) -> anyhow::Result<()> {
        self.cluster.kill_all();
        self.cluster.nodes.iter_mut().try_for_each(|node| spawn(node, binary))?;
        self.await_serving(0).await
    }

    /// Waits for the nodes from number `first` on.
    async fn await_serving(&self, first: usize) -> anyhow::Result<()> {
        for node in &self.cluster.nodes[first..] {
            let health = async || Ok(node.health(self.cluster.net.clone()).await.ok());
            wait_for(&format!("{} to serve", node.name), health).await?;
        }
        Ok(())
    }

    /// A rolling upgrade stops at the first node, which can go back.
    async fn migration_is_refused(&mut self) -> anyhow::Result<()> {
        let node = &mut self.cluster.nodes[0];
        node.kill();
        spawn(node, &self.new.binary)?;
        let status = wait_for("it to exit", async || node.try_wait()).await?;
        let log = std::fs::read_to_string(node.log())?;
        ensure!(status.code() == Some(exit::USAGE.into()) && log.contains("stop all nodes"), "{status}: {log}");
        spawn(node, self.first)?;
        self.await_serving(0).await
    }

    /// It must neither join the older cluster nor shut its nodes out.
    async fn empty_node_stays_out(&mut self) -> anyhow::Result<()> {
        let node = &mut self.cluster.nodes[0];
        node.kill();
        let data = node.dir.join("data");
        let kept = node.dir.join("data.kept");
        std::fs::rename(&data, &kept)?;
        spawn(node, &self.new.binary)?;
        await_log(node, "has not reached cluster version").await?;
        self.await_serving(1).await?;
        self.cluster.nodes[0].kill();
        std::fs::remove_dir_all(&data)?;
        Ok(std::fs::rename(kept, data)?)
    }

    /// The last release would accept the migrated node's binary, and take its cluster version for the cluster's.
    async fn migrated_node_stays_apart(&mut self) -> anyhow::Result<()> {
        self.cluster.kill_all();
        let (migrated, others) = self.cluster.nodes.split_first_mut().context("the cluster has no node")?;
        spawn(migrated, &self.new.binary)?;
        await_log(migrated, "migrated the data directory").await?;
        others.iter_mut().try_for_each(|node| spawn(node, &self.old.binary))?;
        await_log(migrated, "still serves an older cluster version").await?;
        self.await_serving(1).await?;
        let status = self.old.json(&[1], &STATUS).await?;
        let is_apart = status["cluster_version"] == 1 && status["nodes"][0]["cluster_version"].is_null();
        ensure!(is_apart, "the migrated node has reached the others: {status}");

        self.restart_all(&self.new.binary).await?;
        let status = self.new.json(&[0], &STATUS).await?;
        ensure!(status["cluster_version"] == ClusterVersion::PREVIOUS.0, "the cluster was not migrated: {status}");
        Ok(())
    }
}

async fn await_log(node: &NodeProcess, text: &str) -> anyhow::Result<()> {
    let has_logged = async || Ok(std::fs::read_to_string(node.log())?.contains(text).then_some(()));
    wait_for(&format!("{} to log `{text}`", node.name), has_logged).await
}

fn spawn(node: &mut NodeProcess, binary: &Path) -> anyhow::Result<()> {
    node.set_binary(binary);
    node.spawn()
}
