//! The `[raft]` and `[placement]` sections.

use anyhow::anyhow;
use kindred_process::size;
use serde::{Deserialize, Serialize};

use crate::at_least_minimum;
use crate::integer;

#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Raft {
    /// The interval at which a leader sends heartbeats to its followers, at least 1ms. Keep it at or below 500ms,
    /// because a voter that is silent for a second counts as down.
    #[serde(deserialize_with = "integer")]
    pub heartbeat_ms: u64,
    /// The lower bound of the random election timeout. It must be at least twice `raft.heartbeat`. Raise it, together
    /// with `raft.election_max`, if a slow network or disk causes needless elections.
    #[serde(deserialize_with = "integer")]
    pub election_min_ms: u64,
    /// The upper bound of the random election timeout, and also the length of the leader lease. It must be above
    /// `raft.election_min`, and at most 1m. A higher value leaves a shard unavailable for longer after its leader
    /// fails.
    #[serde(deserialize_with = "integer")]
    pub election_max_ms: u64,
    /// How many entries a replica adds to its Raft log between two purges, and how many a purge keeps, from 1 to
    /// 10000000. A higher value takes more disk, but lets a follower lag further before it needs a snapshot.
    /// A log that grows large in bytes is purged earlier.
    #[serde(deserialize_with = "integer")]
    pub snapshot_every_entries: u64,
    /// The bandwidth that all snapshots sent by this node share, at least 64KiB/s. Raise it to rebuild and move
    /// replicas faster. Lower it if those copies slow down other traffic.
    pub snapshot_rate: String,
}

impl Default for Raft {
    fn default() -> Self {
        Self {
            heartbeat_ms: 75,
            election_min_ms: 250,
            election_max_ms: 500,
            snapshot_every_entries: 20_000,
            snapshot_rate: "32MiB/s".into(),
        }
    }
}

impl Raft {
    /// In bytes per second.
    pub fn snapshot_rate(&self) -> anyhow::Result<u64> {
        let text = self.snapshot_rate.trim();
        let bytes = size::parse(text.strip_suffix("/s").unwrap_or(text)).and_then(at_least_minimum);
        bytes.map_err(|cause| anyhow!("raft.snapshot_rate: {cause}"))
    }

    /// The default for a cluster with several regions. It tolerates a round trip of 400 ms.
    pub fn with_multi_region_timings(self) -> Self {
        Self { heartbeat_ms: 100, election_min_ms: 500, election_max_ms: 1_000, ..self }
    }

    /// Timings for the slowest links, as in docs/reference/configuration.md.
    pub fn across_regions() -> Self {
        Self { heartbeat_ms: 300, election_min_ms: 1_500, election_max_ms: 2_500, ..Self::default() }
    }
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub struct Placement {
    /// How long a node may be unreachable before the cluster moves its votes and replicas to other nodes, from 5s to
    /// 7d. Keep it well above the time that a restart takes, so that a restart does not cause shards to be copied.
    #[serde(deserialize_with = "integer")]
    pub replace_after_ms: u64,
}

impl Default for Placement {
    fn default() -> Self {
        Self { replace_after_ms: 600_000 }
    }
}
