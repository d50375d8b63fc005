//! Reads the counters that show whether an upgrade damaged a replica.

use anyhow::Context as _;
use kindred_launcher::{NodeProcess, get_metrics};
use serde::Serialize;

/// Counters since a process started, or their sum over processes.
#[derive(Clone, Copy, Debug, Default, Serialize)]
pub(super) struct Counters {
    pub(super) checksum_comparisons: u64,
    pub(super) checksum_mismatches: u64,
    pub(super) replicas_rebuilt: u64,
    pub(super) snapshots_installed: u64,
}

impl Counters {
    pub(super) async fn read(node: &NodeProcess) -> anyhow::Result<Self> {
        let text = get_metrics(&node.operations).await.with_context(|| format!("read the metrics of {}", node.name))?;
        let counter = |name: &str| {
            let prefix = format!("kindred_replica_{name}_total ");
            let value = text.lines().find_map(|line| line.strip_prefix(&prefix)?.parse::<u64>().ok());
            value.with_context(|| format!("node {} does not export {}", node.name, prefix.trim_end()))
        };
        Ok(Self {
            checksum_comparisons: counter("checksum_comparisons")?,
            checksum_mismatches: counter("checksum_mismatches")?,
            replicas_rebuilt: counter("rebuilt")?,
            snapshots_installed: counter("snapshots_installed")?,
        })
    }
}

/// Adds the nodes' counters to `total`. Call it once for each process, just before that process ends.
pub(super) async fn collect(nodes: &[NodeProcess], total: &mut Counters) -> anyhow::Result<()> {
    for node in nodes {
        let counters = Counters::read(node).await?;
        total.checksum_comparisons += counters.checksum_comparisons;
        total.checksum_mismatches += counters.checksum_mismatches;
        total.replicas_rebuilt += counters.replicas_rebuilt;
        total.snapshots_installed += counters.snapshots_installed;
    }
    Ok(())
}
