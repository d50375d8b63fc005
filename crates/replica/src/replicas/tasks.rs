//! Starts the node-wide background tasks.
//!
//! Simulations are deterministic by seed, so changing the order in which tasks are spawned changes every run.

use std::sync::Arc;

use tokio::task::JoinHandle;

use crate::cluster::balancer::Balancer;
use crate::cluster::region_keys::KeyManager;
use crate::cluster::registration::Registration;
use crate::cluster::shared_settings::SettingsSync;
use crate::cluster::splitter::Splitter;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::fencing::Fencing;
use crate::lifecycle::shard_sync::ShardSync;
use crate::lifecycle::supervisor::Supervisor;
use crate::raft::election;
use crate::replicas::Replicas;
use crate::replicas::layers::{Base, Host, Routing};
use crate::replicas::options::Options;

/// Starts the tasks that keep this node in its cluster and its replicas running.
pub(super) fn spawn_node_tasks(
    options: &Options,
    base: &Base,
    host: &Host,
    routing: &Routing,
    replicas: &Replicas,
    lifecycle: &Arc<Lifecycle>,
    registration: Arc<Registration>,
) -> [JoinHandle<()>; 6] {
    let fencing = Fencing {
        engine: base.engine.clone(),
        log_writer: base.log_writer.clone(),
        identity: base.identity.clone(),
        lifecycle: lifecycle.clone(),
        fenced: replicas.fenced.clone(),
    };
    let sync = ShardSync {
        critical: base.critical.clone(),
        identity: base.identity.clone(),
        node: host.node.clone(),
        shard_map: base.shard_map.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        placement: host.placement.clone(),
        routes: routing.routes.clone(),
        forwarder: routing.forwarder.clone(),
        joins: routing.joins.clone(),
        lifecycle: lifecycle.clone(),
    };
    let supervisor = Supervisor {
        engine: base.engine.clone(),
        shard_map: base.shard_map.clone(),
        disk_space: base.disk_space.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        lifecycle: lifecycle.clone(),
    };
    let running = host.running.clone();
    let tick_all = move |at| running.all().iter().for_each(|replica| replica.tick(at));
    [
        base.critical.spawn("fencing", fencing.run()),
        base.critical.spawn("node registry", registration.run()),
        base.critical.spawn("bootstrap", replicas.bootstrap.clone().run(Arc::new(sync))),
        base.critical.spawn("heartbeats", election::run(options.timings, tick_all)),
        base.critical.spawn("replica supervisor", supervisor.run()),
        base.critical.spawn("remote changes", replicas.watches.clone().run()),
    ]
}

/// Starts the tasks that follow and change what the metadata shard stores.
pub(super) fn spawn_cluster_tasks(
    options: &Options,
    base: &Base,
    host: &Host,
    routing: &Routing,
) -> [JoinHandle<()>; 5] {
    let keys =
        KeyManager { keyring: base.keyring.clone(), running: host.running.clone(), router: routing.router.clone() };
    let balancer = Balancer {
        shard_map: base.shard_map.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        leaders: routing.leaders.clone(),
        replace_after: options.replace_after,
    };
    let settings = SettingsSync {
        log_writer: base.log_writer.clone(),
        identity: base.identity.clone(),
        shard_map: base.shard_map.clone(),
        registry: host.registry.clone(),
        router: routing.router.clone(),
        settings_check: host.settings_check.clone(),
        reports: base.reports.clone(),
    };
    let splitter = Splitter {
        shard_map: base.shard_map.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        leaders: routing.leaders.clone(),
        split_above: options.split_above,
    };
    [
        base.critical.spawn("region keys", keys.run()),
        base.critical.spawn("balancer", balancer.run()),
        base.critical.spawn("shard map", routing.forwarder.clone().follow_maps(host.registry.clone())),
        base.critical.spawn("shared settings", settings.run()),
        base.critical.spawn("splitter", splitter.run()),
    ]
}
