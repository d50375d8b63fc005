//! Finds the nodes that store a shard, from the reports of connected peers. A route is only a hint: a node without the
//! replica or the leadership refuses the request, so a stale route costs a hop and never gives a wrong answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::Replicas;
use crate::replica::Replica;
use crate::transport::client::PeerConnection;

/// How long routes are reused before they are computed again.
const ROUTES_TTL: Duration = Duration::from_millis(100);
/// How long a redirect overrides the reports, which are at most a second old.
const REDIRECT_TTL: Duration = Duration::from_secs(2);

/// The other nodes that store a shard.
#[derive(Default)]
pub(crate) struct Route {
    pub(crate) leader: Option<Arc<PeerConnection>>,
    /// Whether one of them is in contact with a leader that has a quorum.
    pub(crate) has_leader: bool,
    /// Those that can answer local reads: first the ones in contact with the leader, and of these the nearest.
    pub(crate) readers: Vec<Arc<PeerConnection>>,
    pub(crate) has_suspensions: bool,
}

#[derive(Default)]
pub(super) struct Routes(Mutex<Table>);

#[derive(Default)]
struct Table {
    computed_at: Option<Instant>,
    routes: BTreeMap<ShardId, Arc<Route>>,
    /// The leaders that peers have named, and when.
    redirects: BTreeMap<ShardId, (String, Instant)>,
    #[cfg(kindred_mutants)]
    sources: BTreeMap<ShardId, String>,
}

impl Replicas {
    /// The local replica, unless it is about to be removed and so may no longer receive entries.
    pub(crate) fn assigned_replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        let (registry, name) = (self.registry.read(), &self.identity.name);
        let is_assigned = registry.may_have_replicas(name) && registry.is_assigned(shard, name);
        drop(registry);
        self.replica(shard).filter(|_| is_assigned)
    }

    /// The local replica, if local reads use it.
    pub(crate) fn serving_replica(&self, shard: ShardId) -> Option<Arc<Replica>> {
        self.assigned_replica(shard).filter(|replica| replica.is_readable() || self.is_on_every_node(shard))
    }

    /// Whether reads and commands for the shard follow [`Self::route`].
    pub(crate) fn is_remote(&self, shard: ShardId) -> bool {
        !self.is_on_every_node(shard) && self.serving_replica(shard).is_none()
    }

    /// Whether the shard had a leader with a quorum a moment ago.
    pub(crate) fn has_leader(&self, shard: ShardId) -> bool {
        self.replica(shard).is_some_and(|replica| replica.has_recent_leader_contact())
            || (self.is_remote(shard) && self.route(shard).has_leader)
    }

    pub(crate) fn route(&self, shard: ShardId) -> Arc<Route> {
        self.with_routes(|routes| routes.get(&shard).cloned()).unwrap_or_default()
    }

    /// The shards without a serving local replica that hold suspensions.
    pub(super) fn reported_suspensions(&self) -> Vec<ShardId> {
        if !self.registry.read().is_partial() {
            return Vec::new();
        }
        let mut shards: Vec<_> = self.with_routes(|routes| {
            routes.iter().filter(|(_, route)| route.has_suspensions).map(|(shard, _)| *shard).collect()
        });
        shards.retain(|shard| self.is_remote(*shard));
        shards
    }

    pub(super) fn record_redirect(&self, shard: ShardId, leader: &str) {
        let mut table = self.routes.0.lock();
        let before = table.redirects.insert(shard, (leader.to_owned(), Instant::now()));
        if before.is_none_or(|(before, _)| before != leader) {
            table.computed_at = None;
        }
    }

    fn with_routes<T>(&self, read: impl FnOnce(&BTreeMap<ShardId, Arc<Route>>) -> T) -> T {
        let mut table = self.routes.0.lock();
        if table.computed_at.is_none_or(|at| at.elapsed() >= ROUTES_TTL) {
            table.redirects.retain(|_, (_, at)| at.elapsed() < REDIRECT_TTL);
            let routes = self.compute_routes(&table.redirects);
            #[cfg(kindred_mutants)]
            let routes = self.mutant_keep_routes(&table.routes, routes);
            (table.routes, table.computed_at) = (routes, Some(Instant::now()));
        }
        read(&table.routes)
    }

    fn compute_routes(&self, redirects: &BTreeMap<ShardId, (String, Instant)>) -> BTreeMap<ShardId, Arc<Route>> {
        let (registry, peers) = (self.registry(), self.peer_pool.all());
        let mut holders = BTreeMap::<_, Vec<_>>::new();
        for peer in &peers {
            for report in peer.with_report(|report| report.replicas.clone()).unwrap_or_default() {
                holders.entry(ShardId(report.shard)).or_default().push((peer, report));
            }
        }
        let position = peers.partition_point(|peer| peer.name() < self.identity.name.as_str());
        let distance = |peer: &PeerConnection| {
            let site = registry.nodes.get(peer.name()).map(|record| &record.node.site);
            site.map_or((true, true), |site| (site.region != self.region, site.zone != self.zone))
        };
        let routes = holders.into_iter().map(|(shard, mut holders)| {
            let is_assigned = |peer: &PeerConnection| registry.is_assigned(shard, peer.name());
            // Nodes start at different holders, which spreads the reads among equally good ones.
            let start = (position + shard.0 as usize) % holders.len().max(1);
            holders.rotate_left(start);
            holders.sort_by_key(|(peer, report)| (!report.has_leader, !is_assigned(peer), distance(peer)));
            let named = redirects.get(&shard).and_then(|(name, _)| self.peer_pool.get(name));
            let reported = holders.iter().find(|(_, report)| report.is_leader && report.has_leader);
            let readable = || holders.iter().filter(|(_, report)| report.is_readable);
            let route = Route {
                leader: named.filter(|peer| peer.with_report(|_| ()).is_some()).or(reported.map(|it| it.0.clone())),
                has_leader: holders.iter().any(|(_, report)| report.has_leader),
                readers: readable().map(|(peer, _)| Arc::clone(peer)).collect(),
                has_suspensions: readable().any(|(_, report)| report.has_suspensions),
            };
            (shard, Arc::new(route))
        });
        routes.collect()
    }
}

#[cfg(kindred_mutants)]
impl Replicas {
    /// Mutant: keeps the first route with a leader to each shard that is stored elsewhere.
    fn mutant_keep_routes(
        &self,
        old: &BTreeMap<ShardId, Arc<Route>>,
        mut new: BTreeMap<ShardId, Arc<Route>>,
    ) -> BTreeMap<ShardId, Arc<Route>> {
        if kindred_core::mutants::is("stale-route") {
            let kept = old.iter().filter(|(shard, route)| route.leader.is_some() && self.replica(**shard).is_none());
            new.extend(kept.map(|(shard, route)| (*shard, route.clone())));
        }
        new
    }

    /// Whether the shard's revocations were last read from another node than `source`.
    pub(super) fn mutant_is_new_source(&self, shard: ShardId, source: &str) -> bool {
        self.routes.0.lock().sources.insert(shard, source.to_owned()).is_some_and(|before| before != source)
    }
}
