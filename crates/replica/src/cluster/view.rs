//! What this node knows about the cluster, for the frontend.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::assignment::Assignment;
use kindred_core::cluster::instance::Instance;
use kindred_core::cluster::membership::{Member, ShardStatus};
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::crypto::region_keys::ANY_REGION;
use kindred_core::id::{ClusterId, ShardId};
use kindred_store::log_writer::LogWriter;
use kindred_wire::shards::{BoxFuture, ClusterView, LocalView};

use crate::cluster::registration;
use crate::cluster::shard_leaders::ShardLeaders;
use crate::cluster::shared_settings::SettingsCheck;
use crate::host::node::LocalNode;
use crate::host::placement::Placement;
use crate::host::registry::RegistryCache;
use crate::host::running::RunningReplicas;
use crate::identity::Identity;
use crate::routing::routes::Routes;
use crate::transport::client::PeerPool;
use crate::transport::reports::Reports;

/// Answers from local state and peer reports, except where it asks a leader for its status.
pub(crate) struct NodeView {
    pub(crate) identity: Arc<Identity>,
    pub(crate) node: Arc<LocalNode>,
    pub(crate) reports: Arc<Reports>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) placement: Arc<Placement>,
    pub(crate) routes: Arc<Routes>,
    pub(crate) leaders: Arc<ShardLeaders>,
    pub(crate) settings_check: Arc<SettingsCheck>,
    pub(crate) log_writer: LogWriter,
}

impl ClusterView for NodeView {
    fn cluster(&self) -> Option<ClusterId> {
        // Without a cluster id the frontend signs no tokens, and clients try another node.
        self.node.id_for_devices().filter(|_| !self.settings_check.is_refused() && self.node.is_region_serving())
    }

    fn instance(&self) -> Instance {
        self.node.instance()
    }

    fn cluster_version(&self) -> ClusterVersion {
        self.identity.cluster_version()
    }

    fn registry(&self) -> Arc<Registry> {
        self.registry.latest()
    }

    fn registry_lag(&self) -> Duration {
        registration::POLL_INTERVAL * 3 / 2
    }

    fn node_name(&self) -> String {
        self.identity.name.clone()
    }

    fn leader(&self, shard: ShardId) -> Option<String> {
        self.routes.leader(shard)
    }

    fn shard_bytes(&self, shard: ShardId) -> Option<u64> {
        self.leaders.measured_bytes(shard)
    }

    fn shard_status(&self, shard: ShardId) -> BoxFuture<'_, Option<ShardStatus>> {
        Box::pin(self.leaders.status(shard))
    }

    fn any_node_has_key(&self, region: &str) -> bool {
        let has_key = |regions: &[String]| regions.iter().any(|name| name == region || name == ANY_REGION);
        has_key(&self.reports.key_regions)
            || self.peers.all().iter().any(|peer| peer.with_report(|report| has_key(&report.key_regions)) == Some(true))
    }

    fn local_view(&self) -> LocalView {
        let peers = self.peers.all().into_iter().filter_map(|peer| Some((peer.name().to_owned(), peer.info()?)));
        let nodes: BTreeMap<_, _> = peers.chain([(self.identity.name.clone(), self.reports.info())]).collect();
        let registry = self.registry.latest();
        let assigned = registry.assignments.iter().map(|(shard, assigned)| (*shard, members_of(assigned, &registry)));
        let mut members: BTreeMap<_, _> = assigned.collect();
        for replica in self.running.all() {
            if !self.placement.is_remote(replica.shard()) || !members.contains_key(&replica.shard()) {
                members.insert(replica.shard(), replica.members());
            }
        }
        members.values_mut().flatten().for_each(|member| member.is_reachable = nodes.contains_key(&member.node));
        LocalView { registry, members, nodes, log_write_time: self.log_writer.write_time() }
    }
}

/// The members of a shard according to its assignment, ordered by node. Their replica ids are unknown.
fn members_of(assignment: &Assignment, registry: &Registry) -> Vec<Member> {
    let members = registry.nodes.iter().filter(|(name, _)| assignment.has(name)).map(|(name, record)| Member {
        replica: 0,
        node: name.clone(),
        region: record.node.site.region,
        is_voter: assignment.voters.contains(name) && !assignment.joining.contains(name),
        is_reachable: false,
        is_dead: false,
        lag: 0,
        lacks_keys: false,
    });
    members.collect()
}
