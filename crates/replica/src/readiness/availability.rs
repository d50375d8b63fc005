//! Whether a node should receive traffic although some shards cannot serve (docs/how-to/deploy.md).
//!
//! Orchestrators read this answer in two ways: route calls here, and it is safe to stop the next node. A shard without
//! a quorum is no reason to withhold either, but a replica that lags behind a leader is.
//!
//! A running node cannot tell a partition from the death of all its peers, and in the second case it is the only one
//! left, so it stays available. A node that was in contact before a restart and is not afterwards is probably the first
//! victim of a bad rollout, which must stop there.
//!
//! **Invariant:** after a restart, a node is available only once it has caught up with each of its shards, or has
//! evidence that the shard has no quorum, or was already cut off from that shard before the restart.

use core::net::SocketAddr;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::timings::Timings;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::readiness::Readiness;
use crate::routing::Router;
use crate::state::shard_map::SharedShardMap;
use crate::transport::client::PeerPool;
use crate::transport::reports::Reports;

/// The least time for which a changed verdict must last before it takes effect.
const SETTLE_TIME_MIN: Duration = Duration::from_secs(3);
/// The same in election timeouts, so that an election changes nothing: the old leader's lease and two attempts.
const SETTLE_ELECTIONS: u64 = 3;

/// What a node remembers about its peers across restarts. Losing it costs only time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PeerCache {
    /// The IP address and port that each peer last reported.
    pub addresses: BTreeMap<String, SocketAddr>,
    /// The advertised address of each peer, for a node that cannot read the registry because its store is damaged.
    pub members: BTreeMap<String, String>,
    /// The shards of which the node, while serving, could not reach enough voters to tell if they have a quorum.
    pub cut_off_shards: BTreeSet<ShardId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Availability {
    /// Why the node should get no traffic; empty if it should.
    pub why: Vec<String>,
    /// The shards that cannot serve here, but do not count against the node.
    pub degraded: Vec<String>,
    /// Whether the node has been available since it started, and may therefore have clients.
    pub has_served: bool,
    /// Whether no shard can serve here, while they may serve on nodes that this one cannot reach.
    pub is_isolated: bool,
}

/// What this node can tell about a shard that it cannot serve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Quorum {
    /// This node or a connected peer is in contact with a leader.
    Exists,
    /// The voters that may still work together are no majority.
    Lost,
    Unknown,
}

/// Delays changes of the verdict.
#[derive(Default)]
pub(crate) struct Debouncer {
    is_available: bool,
    has_served: bool,
    cut_off_shards: BTreeSet<ShardId>,
    settle_time: Duration,
    /// Since when the verdict has differed from `is_available`.
    differs_since: Option<Instant>,
}

impl Debouncer {
    pub(crate) fn new(cut_off_shards: BTreeSet<ShardId>, timings: Timings) -> Self {
        let elections = Duration::from_millis(timings.election_max_ms.saturating_mul(SETTLE_ELECTIONS));
        Self { cut_off_shards, settle_time: elections.max(SETTLE_TIME_MIN), ..Self::default() }
    }

    fn update(&mut self, verdict: bool, is_certain: bool, now: Instant) {
        let since = *self.differs_since.get_or_insert(now);
        if verdict == self.is_available || is_certain || now - since >= self.settle_time {
            (self.is_available, self.differs_since) = (verdict, None);
        }
        self.has_served |= self.is_available;
    }
}

/// The lenient check, which tolerates shards without a quorum.
pub(crate) struct AvailabilityMonitor {
    pub(crate) identity: Arc<Identity>,
    pub(crate) shard_map: SharedShardMap,
    pub(crate) reports: Arc<Reports>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) router: Arc<Router>,
    pub(crate) readiness: Arc<Readiness>,
    pub(crate) debouncer: Mutex<Debouncer>,
}

impl AvailabilityMonitor {
    /// Evaluates whether this node should get traffic. Call it regularly: a verdict that has to settle is timed from
    /// the first call that sees it.
    pub(crate) fn availability(&self) -> Availability {
        let mut why = self.readiness.node_faults();
        if why.is_empty() && self.placement.is_leaving() {
            why.push("this node is being decommissioned".to_owned());
        }
        let mut debouncer = self.debouncer.lock();
        if !why.is_empty() {
            debouncer.update(false, true, Instant::now());
            return Availability { why, has_served: debouncer.has_served, ..Availability::default() };
        }
        let unready = self.readiness.unready_shards();
        let mut degraded = Vec::new();
        let mut cut_off = BTreeSet::new();
        for (shard, reason) in &unready {
            let quorum = self.quorum(*shard);
            let reason = format!("shard {shard}: {reason}");
            cut_off.extend((quorum == Quorum::Unknown).then_some(*shard));
            match quorum {
                // Peers take a moment to notice that a leader is gone.
                Quorum::Exists if debouncer.has_served && self.is_electing(*shard) => degraded.push(reason),
                Quorum::Exists if self.is_keyless_alone(*shard) => degraded.push(reason),
                Quorum::Exists => why.push(reason),
                Quorum::Unknown if !debouncer.has_served && !debouncer.cut_off_shards.contains(shard) => {
                    why.push(format!("{reason}, and the voters that do not answer may have a quorum"));
                }
                Quorum::Unknown | Quorum::Lost => degraded.push(reason),
            }
        }
        if !unready.is_empty() {
            why.extend(self.readiness.no_data_reason());
        }
        if !debouncer.has_served {
            why.extend(self.unconnected_leaders());
        }
        debouncer.update(why.is_empty(), why.is_empty() && degraded.is_empty(), Instant::now());
        let is_isolated = !cut_off.is_empty() && unready.len() == self.shard_map.latest().shards().len();
        if debouncer.has_served {
            self.router.mark_served();
            debouncer.cut_off_shards = if debouncer.is_available { cut_off } else { BTreeSet::new() };
        }
        if debouncer.is_available {
            degraded.append(&mut why);
        } else {
            if why.is_empty() {
                why.push("waiting briefly for the degraded shards to elect a leader".to_owned());
            }
            why.extend(self.peers.disconnected_reasons());
        }
        Availability { why, degraded, has_served: debouncer.has_served, is_isolated }
    }

    /// What to pass as [`crate::Options::peer_cache`] at the next start.
    pub(crate) fn peer_cache(&self) -> PeerCache {
        let cut_off_shards = self.debouncer.lock().cut_off_shards.clone();
        let members = self.peers.all().iter().map(|peer| (peer.name().to_owned(), peer.address(0))).collect();
        PeerCache { addresses: self.reports.direct_addresses.first_hand(), members, cut_off_shards }
    }

    /// Whether this node is the shard's only member, and has the keys of its own region but not of the shard's. No node
    /// serves that shard any better, and the other regions must not fail with it.
    fn is_keyless_alone(&self, shard: ShardId) -> bool {
        self.running
            .get(shard)
            .is_some_and(|replica| !replica.may_lead() && replica.is_leader() && replica.members().len() == 1)
            && self.readiness.keyring.may_lead(Some(self.router.region))
    }

    fn is_electing(&self, shard: ShardId) -> bool {
        self.running.get(shard).is_some_and(|replica| replica.leader().is_none() && replica.has_recent_leader_contact())
    }

    /// A leader can reach this node before this node can reach it, and calls could not be forwarded until then.
    fn unconnected_leaders(&self) -> Vec<String> {
        let unconnected = self.running.all().into_iter().filter_map(|replica| {
            let leader = replica.leader().filter(|_| replica.has_recent_leader_contact())?;
            let is_connected =
                leader == self.identity.name || self.peers.get(&leader).is_some_and(|peer| peer.peer().is_some());
            (!is_connected).then(|| format!("shard {}: not connected to its leader {leader} yet", replica.shard()))
        });
        unconnected.collect()
    }

    fn quorum(&self, shard: ShardId) -> Quorum {
        let replica = self.running.get(shard);
        let peers = self.peers.all();
        if replica.as_ref().is_some_and(|replica| replica.has_live_leader())
            || peers.iter().any(|peer| peer.replica_report(shard).is_some_and(|report| report.has_leader))
        {
            return Quorum::Exists;
        }
        let members = replica.filter(|_| self.placement.should_host(shard)).map(|it| it.members()).unwrap_or_default();
        let mut voters: Vec<_> = members.iter().filter(|member| member.is_voter).map(|member| &*member.node).collect();
        let registry = self.registry.latest();
        if let Some(assignment) = registry.assignments.get(&shard).filter(|_| voters.is_empty()) {
            voters = assignment.voters.iter().map(String::as_str).collect();
        }
        if voters.is_empty() {
            // Without a membership, any node may be a voter.
            voters = peers.iter().map(|peer| peer.name()).chain([self.identity.name.as_str()]).collect();
        }
        let others = peers.iter().filter(|peer| voters.contains(&peer.name()));
        let silent = others.filter(|peer| peer.info().is_none() && !peer.is_down()).count();
        if 2 * silent > voters.len() { Quorum::Unknown } else { Quorum::Lost }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn unavailable(election_max_ms: u64) -> Debouncer {
        Debouncer::new(BTreeSet::new(), Timings { heartbeat_ms: 75, election_min_ms: 250, election_max_ms })
    }

    #[test]
    fn slow_election_does_not_make_the_node_available() {
        let mut debouncer = unavailable(2_500);
        let start = Instant::now();
        for (at_s, expected) in [(0, false), (5, false), (8, true)] {
            debouncer.update(true, false, start + Duration::from_secs(at_s));
            assert_eq!(debouncer.is_available, expected, "at {at_s} s");
        }
    }

    #[test]
    fn only_a_certain_or_lasting_verdict_takes_effect() {
        let mut debouncer = unavailable(500);
        let start = Instant::now();
        for (at_s, verdict, is_certain, expected) in [
            (0, true, false, false),
            (2, false, false, false),
            (4, true, false, false),
            (7, true, false, true),
            (8, false, false, true),
            (9, true, true, true),
            (12, false, false, true),
            (15, false, false, false),
            (15, true, true, true),
            (15, false, true, false),
        ] {
            debouncer.update(verdict, is_certain, start + Duration::from_secs(at_s));
            assert_eq!(debouncer.is_available, expected, "at {at_s} s");
        }
    }
}
