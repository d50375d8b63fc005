//! Derives the nodes that a number of accounts needs from the measured costs.
//!
//! The slopes are the growth of all nodes' disk and memory between the two numbers of accounts. The CPU cost of a call
//! is its cost on the largest cluster, times the factor by which the larger store raised it. A cluster needs the
//! largest of:
//!
//! ```text
//! nodes for disk   = accounts × disk slope × history factor ÷ usable disk per node
//! nodes for memory = accounts × memory slope ÷ usable memory per node
//! nodes for CPU    = (pairings/s × CPU each + validations/s × CPU each) ÷ usable cores per node
//! ```
//!
//! This extrapolates by a factor of 100 to 2,000. It overstates memory, because most of that slope is caches that fill
//! a fixed budget. It assumes that cores add up, although a node has one log writer. It leaves out token renewals,
//! watches, revocation feeds and learners, and the limits of backup and restore in docs/design/limitations.md.

use kindred_core::limits::{SHARDS_PER_REGION_MAX, VOTERS_DEFAULT};
use serde::Serialize;

use super::report::{Report, Stage, total};

const ACCOUNTS: [u64; 2] = [100_000_000, 2_000_000_000];
const GIB: f64 = (1_u64 << 30) as f64;
const NODE_CORES: f64 = 8.0;
const NODE_MEMORY_GIB: f64 = 32.0;
const NODE_DISK_GIB: f64 = 1_024.0;
/// The rest is for compactions, snapshots, the page cache and the load of a failed node.
const UTILIZATION: f64 = 0.5;
/// A real account's size ÷ an imported one's, which has no tombstones, change log, tickets or stored replies.
const HISTORY_FACTOR: f64 = 4.0;
/// Peak calls per second and million accounts.
const PAIRINGS: f64 = 5.0;
const VALIDATIONS: f64 = 500.0;

/// Bytes and CPU time are those of all nodes together.
#[derive(Debug, Serialize)]
pub(super) struct Capacity {
    pub(super) disk_bytes_per_account: f64,
    pub(super) memory_bytes_per_account: f64,
    pub(super) pairing_us: f64,
    pub(super) validation_us: f64,
    pub(super) estimates: Vec<Estimate>,
}

#[derive(Debug, Serialize)]
pub(super) struct Estimate {
    pub(super) accounts: u64,
    pub(super) nodes_for_disk: u64,
    pub(super) nodes_for_memory: u64,
    pub(super) nodes_for_cpu: u64,
    pub(super) nodes: u64,
    /// One replica, and the calls of one shard, if a single region has the most shards that it can.
    pub(super) shard_bytes: f64,
    pub(super) shard_calls_per_second: f64,
}

pub(super) fn assumptions() -> [String; 4] {
    let percent = 100.0 * UTILIZATION;
    [
        format!(
            "A node has {NODE_CORES} cores like the measured ones, {NODE_MEMORY_GIB} GiB of memory and {NODE_DISK_GIB} \
             GiB of disk, and uses at most {percent}% of each."
        ),
        format!(
            "A shard has {VOTERS_DEFAULT} replicas. With its history, an account takes {HISTORY_FACTOR} times the \
             measured disk."
        ),
        format!(
            "At the peak, a million accounts make {PAIRINGS} pairings and {VALIDATIONS} linearizable validations \
             per second."
        ),
        format!(
            "The last two columns are for one region with {SHARDS_PER_REGION_MAX} shards, the most that it can have."
        ),
    ]
}

/// `None` without valid measurements at two numbers of accounts.
pub(super) fn derive(report: &Report) -> Option<Capacity> {
    let (few, many) = report.by_accounts().filter(|(few, many)| few.is_valid() && many.is_valid())?;
    let widest = report.by_nodes().into_iter().rfind(|stage| stage.is_valid())?;
    let slope = |bytes: fn(&Stage) -> f64| (bytes(many) - bytes(few)).max(0.0) / (many.accounts - few.accounts) as f64;
    // The cost on the most nodes, raised by as much as the accounts raised it.
    let cpu = |us: fn(&Stage) -> f64| us(widest) * (us(many) / us(few)).max(1.0);
    let mut capacity = Capacity {
        disk_bytes_per_account: slope(|stage| total(&stage.disk_bytes)),
        memory_bytes_per_account: slope(|stage| total(&stage.resident_bytes)),
        pairing_us: cpu(|stage| stage.open_and_scan_us + stage.link.us()),
        validation_us: cpu(|stage| stage.validation.us()),
        estimates: Vec::new(),
    };
    capacity.estimates = ACCOUNTS.map(|accounts| capacity.estimate(accounts)).into();
    Some(capacity)
}

impl Capacity {
    fn estimate(&self, accounts: u64) -> Estimate {
        let count = accounts as f64;
        let millions = accounts as f64 / 1e6;
        let nodes = |needed: f64, per_node: f64| (needed / (per_node * UTILIZATION)).ceil() as u64;
        let disk_bytes = count * self.disk_bytes_per_account * HISTORY_FACTOR;
        let cores = millions * (PAIRINGS * self.pairing_us + VALIDATIONS * self.validation_us) / 1e6;
        let nodes_for_disk = nodes(disk_bytes, NODE_DISK_GIB * GIB);
        let nodes_for_memory = nodes(count * self.memory_bytes_per_account, NODE_MEMORY_GIB * GIB);
        let nodes_for_cpu = nodes(cores, NODE_CORES);
        let shards = f64::from(SHARDS_PER_REGION_MAX);
        Estimate {
            accounts,
            nodes_for_disk,
            nodes_for_memory,
            nodes_for_cpu,
            nodes: nodes_for_disk.max(nodes_for_memory).max(nodes_for_cpu).max(VOTERS_DEFAULT.into()),
            shard_bytes: disk_bytes / f64::from(VOTERS_DEFAULT) / shards,
            shard_calls_per_second: millions * (PAIRINGS + VALIDATIONS) / shards,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::report::tests::{cost, report};

    #[test]
    fn scarcest_resource_decides_the_nodes() {
        let mut report = report();
        report.stages[0].validation = cost(125.0, 9);
        report.stages[2].validation = cost(120.0, 3);
        let capacity = derive(&report).unwrap();
        assert_eq!((capacity.disk_bytes_per_account, capacity.memory_bytes_per_account), (900.0, 300.0));
        assert_eq!(capacity.validation_us.round(), 150.0);
        // 7.2 TB on 512 GiB, 600 GB on 16 GiB, and 20 + 150 cores on 4 per node.
        let Estimate { nodes_for_disk, nodes_for_memory, nodes_for_cpu, nodes, .. } = capacity.estimates[1];
        assert_eq!((nodes_for_disk, nodes_for_memory, nodes_for_cpu, nodes), (14, 35, 43, 43));
        report.stages.pop();
        assert!(derive(&report).is_none());
    }
}
