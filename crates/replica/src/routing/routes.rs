//! Finds the nodes that store a shard, from the reports of connected peers. A route is only a hint: a node without the
//! replica or the leadership refuses the request, so a stale route costs a hop and never gives a wrong answer.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::id::ShardId;
use kindred_core::mutant;
use parking_lot::Mutex;
use tokio::time::Instant;

use crate::host::node::LocalNode;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::transport::client::{PeerConnection, PeerPool};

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
pub(crate) struct RouteTable {
    computed_at: Option<Instant>,
    routes: BTreeMap<ShardId, Arc<Route>>,
    /// The leaders that peers have named, and when.
    redirects: BTreeMap<ShardId, (String, Instant)>,
}

/// A short-lived cache of the route to each shard.
pub(crate) struct Routes {
    pub(crate) node: Arc<LocalNode>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) table: Mutex<RouteTable>,
    #[cfg(kindred_mutants)]
    pub(crate) feed_sources: crate::mutants::FeedSources,
}

impl Routes {
    /// Whether the shard had a leader with a quorum a moment ago.
    pub(crate) fn has_leader(&self, shard: ShardId) -> bool {
        self.running.get(shard).is_some_and(|replica| replica.has_recent_leader_contact())
            || (self.placement.is_remote(shard) && self.route(shard).has_leader)
    }

    pub(crate) fn route(&self, shard: ShardId) -> Arc<Route> {
        self.with_routes(|routes| routes.get(&shard).cloned()).unwrap_or_default()
    }

    /// The node that leads the shard. `None` without recent contact with a leader that has a quorum.
    pub(crate) fn leader(&self, shard: ShardId) -> Option<String> {
        let local = self.running.get(shard).filter(|replica| replica.has_recent_leader_contact());
        if self.placement.is_remote(shard) && !local.as_ref().is_some_and(|replica| replica.is_leader()) {
            let route = self.route(shard);
            return route.leader.as_ref().filter(|_| route.has_leader).map(|peer| peer.name().to_owned());
        }
        local?.leader()
    }

    /// The shards without a serving local replica that hold suspensions.
    pub(crate) fn reported_suspensions(&self) -> Vec<ShardId> {
        if !self.registry.read().is_partial() {
            return Vec::new();
        }
        let mut shards: Vec<_> = self.with_routes(|routes| {
            routes.iter().filter(|(_, route)| route.has_suspensions).map(|(shard, _)| *shard).collect()
        });
        shards.retain(|shard| self.placement.is_remote(*shard));
        shards
    }

    pub(crate) fn record_redirect(&self, shard: ShardId, leader: &str) {
        let mut table = self.table.lock();
        let before = table.redirects.insert(shard, (leader.to_owned(), Instant::now()));
        if before.is_none_or(|(before, _)| before != leader) {
            table.computed_at = None;
        }
    }

    fn with_routes<T>(&self, read: impl FnOnce(&BTreeMap<ShardId, Arc<Route>>) -> T) -> T {
        let mut table = self.table.lock();
        if table.computed_at.is_none_or(|at| at.elapsed() >= ROUTES_TTL) {
            table.redirects.retain(|_, (_, at)| at.elapsed() < REDIRECT_TTL);
            let routes = self.compute_routes(&table.redirects);
            mutant!(let routes = crate::mutants::keep_stale_routes(&self.running, &table.routes, routes));
            (table.routes, table.computed_at) = (routes, Some(Instant::now()));
        }
        read(&table.routes)
    }

    fn compute_routes(&self, redirects: &BTreeMap<ShardId, (String, Instant)>) -> BTreeMap<ShardId, Arc<Route>> {
        let registry = self.registry.latest();
        let peers = self.peers.all();
        let mut hosts = BTreeMap::<_, Vec<_>>::new();
        for peer in &peers {
            for report in peer.with_report(|report| report.replicas.clone()).unwrap_or_default() {
                hosts.entry(ShardId(report.shard)).or_default().push((peer, report));
            }
        }
        let position = peers.partition_point(|peer| peer.name() < self.node.identity.name.as_str());
        let distance = |peer: &PeerConnection| {
            let site = registry.nodes.get(peer.name()).map(|record| &record.node.site);
            site.map_or((true, true), |site| (site.region != self.node.site.region, site.zone != self.node.site.zone))
        };
        let routes = hosts.into_iter().map(|(shard, mut hosts)| {
            let is_assigned = |peer: &PeerConnection| registry.is_assigned(shard, peer.name());
            // Nodes start at different hosts, which spreads the reads among equally good ones.
            let start = (position + shard.0 as usize) % hosts.len().max(1);
            hosts.rotate_left(start);
            hosts.sort_by_key(|(peer, report)| (!report.has_leader, !is_assigned(peer), distance(peer)));
            let named = redirects.get(&shard).and_then(|(name, _)| self.peers.get(name));
            let reported = hosts.iter().find(|(_, report)| report.is_leader && report.has_leader);
            let readable = || hosts.iter().filter(|(_, report)| report.is_readable);
            let route = Route {
                leader: named.filter(|peer| peer.with_report(|_| ()).is_some()).or(reported.map(|it| it.0.clone())),
                has_leader: hosts.iter().any(|(_, report)| report.has_leader),
                readers: readable().map(|(peer, _)| Arc::clone(peer)).collect(),
                has_suspensions: readable().any(|(_, report)| report.has_suspensions),
            };
            (shard, Arc::new(route))
        });
        routes.collect()
    }
}
