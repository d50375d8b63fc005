//! Connects the parts of a node, from the lowest layer up, and starts their background tasks.
//!
//! **Invariant:** the parts form no cycle of `Arc`s, so a node that has shut down releases its store when dropped.

use std::sync::Arc;

use parking_lot::Mutex;
use tokio::sync::{Semaphore, watch};

use crate::backup::Backups;
use crate::backup::continuity::Continuity;
use crate::backup::source::SourceFinder;
use crate::cluster::membership::MembershipDriver;
use crate::cluster::registration::Registration;
use crate::cluster::shared_settings::check_data_dir;
use crate::cluster::view::NodeView;
use crate::error::Error;
use crate::failpoints::LinkFailpoints;
use crate::host::failover::Failover;
use crate::identity::Identity;
use crate::leader::slot_migration::SlotMigrator;
use crate::leader::ticket_sweeper::TicketSweeper;
use crate::legacy::Migration;
use crate::lifecycle::Lifecycle;
use crate::lifecycle::bootstrap::{Bootstrap, BootstrapWindow};
use crate::lifecycle::factory::{ReplicaFactory, ReplicaTasks};
use crate::peer_service::PeerService;
use crate::peer_service::handshake::Handshakes;
use crate::peer_service::requests::Requests;
use crate::peer_service::shard_requests::ShardRequests;
use crate::raft::config::raft_config;
use crate::raft::purge::{Purger, Retention};
use crate::raft::snapshot_throttle::SnapshotThrottle;
use crate::readiness::Readiness;
use crate::readiness::availability::{AvailabilityMonitor, Debouncer};
use crate::readiness::gauges::Gauges;
use crate::replica::batch_verifier::BatchVerifier;
use crate::replicas::Replicas;
use crate::replicas::layers::{Base, Host, Routing};
use crate::replicas::options::Options;
use crate::replicas::shutdown::Shutdown;
use crate::replicas::tasks::{spawn_cluster_tasks, spawn_node_tasks};
use crate::routing::changes::{ChangeWatches, RemoteWatchers};
use crate::routing::exchange::Exchange;

pub(super) async fn assemble(options: Options) -> Result<Arc<Replicas>, Error> {
    crate::metrics::describe();
    let raft_config = raft_config(options.timings)?;
    let engine = options.engine.as_ref();
    let name = &options.node.name;
    check_data_dir(engine, name, &options.settings, &options.map, options.build.supports)?;
    let Options { settings, map, vault, net, .. } = &options;
    Migration { engine, settings, map, vault, net, seed_peers: &options.bootstrap.seed_peers }.run().await?;
    let identity = Arc::new(Identity::load(engine, &options.log_writer, name, &options.env).await?);
    let (verifier, verifier_task) = BatchVerifier::start(&options.critical);
    let base = Base::new(&options, identity, verifier);
    let host = Host::new(&options, &base);
    let routing = Routing::new(&options, &base, &host);
    let lifecycle = lifecycle(&options, &base, &host, &routing, raft_config);
    if !base.identity.incarnations().is_fenced() {
        lifecycle.open_all_stored().await?;
        // Without the registry, the node would create a replica of every shard, and accept refused certificates.
        host.registry.load_local();
    }
    let registration = Arc::new(Registration {
        identity: base.identity.clone(),
        node: host.node.clone(),
        shard_map: base.shard_map.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        router: routing.router.clone(),
    });
    let replicas = replicas(&options, &base, &host, &routing, &lifecycle, &registration);
    let mut tasks = vec![verifier_task];
    tasks.extend(spawn_node_tasks(&options, &base, &host, &routing, &replicas, &lifecycle, registration));
    tasks.extend(spawn_cluster_tasks(&options, &base, &host, &routing));
    let backups = backups(&base, &host, &routing);
    let continuity = Continuity { uploader: host.uploader.clone(), running: host.running.clone(), backups };
    tasks.push(base.critical.spawn("archive continuity", continuity.run()));
    *replicas.shutdown.tasks.lock() = tasks;
    Ok(Arc::new(replicas))
}

fn lifecycle(
    options: &Options,
    base: &Base,
    host: &Host,
    routing: &Routing,
    raft_config: Arc<openraft::Config>,
) -> Arc<Lifecycle> {
    let snapshots = Arc::new(SnapshotThrottle::new(options.snapshot_rate));
    let factory = ReplicaFactory {
        engine: base.engine.clone(),
        log_writer: base.log_writer.clone(),
        env: base.env.clone(),
        identity: base.identity.clone(),
        shard_map: base.shard_map.clone(),
        disk_space: base.disk_space.clone(),
        keyring: base.keyring.clone(),
        verifier: base.verifier.clone(),
        has_lock_events: options.has_lock_events,
        event_retention_ms: u64::try_from(options.event_retention.as_millis()).unwrap_or(u64::MAX),
        replica_reports: base.replica_reports.clone(),
        peers: base.peers.clone(),
        observer: host.observer.clone(),
        snapshots: snapshots.clone(),
        records: Arc::default(),
        waves: Arc::default(),
        failpoints: LinkFailpoints::new(options.failpoints.clone()),
        raft_config,
    };
    let membership = MembershipDriver {
        shard_map: base.shard_map.clone(),
        peers: base.peers.clone(),
        registry: host.registry.clone(),
        leaders: routing.leaders.clone(),
        replace_after: options.replace_after,
    };
    let purger = Purger {
        peers: base.peers.clone(),
        snapshots,
        archive: base.replica_reports.archive.clone(),
        retention: Retention::new(options.snapshot_every),
    };
    let slot_migrator = SlotMigrator {
        identity: base.identity.clone(),
        shard_map: base.shard_map.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        routes: routing.routes.clone(),
        router: routing.router.clone(),
        leaders: routing.leaders.clone(),
    };
    let ticket_sweeper = TicketSweeper { peers: base.peers.clone(), registry: host.registry.clone() };
    let uploader = host.uploader.clone();
    let tasks =
        ReplicaTasks { router: routing.router.clone(), membership, purger, uploader, slot_migrator, ticket_sweeper };
    Arc::new(Lifecycle::new(host.node.clone(), host.running.clone(), factory, tasks))
}

fn replicas(
    options: &Options,
    base: &Base,
    host: &Host,
    routing: &Routing,
    lifecycle: &Arc<Lifecycle>,
    registration: &Arc<Registration>,
) -> Replicas {
    let bootstrap = Arc::new(Bootstrap {
        log_writer: base.log_writer.clone(),
        env: base.env.clone(),
        identity: base.identity.clone(),
        node: host.node.clone(),
        shard_map: base.shard_map.clone(),
        reports: base.reports.clone(),
        peers: base.peers.clone(),
        lifecycle: lifecycle.clone(),
        seed_peers: options.bootstrap.seed_peers.clone(),
        window: BootstrapWindow::new(options.bootstrap.window),
    });
    let exchange =
        Arc::new(Exchange { peers: base.peers.clone(), observer: host.observer.clone(), subscribers: Arc::default() });
    let watches = Arc::new(ChangeWatches {
        running: host.running.clone(),
        placement: host.placement.clone(),
        routes: routing.routes.clone(),
        remote: RemoteWatchers::default(),
        waiting_for_replica: Default::default(),
    });
    let (readiness, availability) = probes(options, base, host, routing, &bootstrap);
    Replicas {
        identity: base.identity.clone(),
        running: host.running.clone(),
        placement: host.placement.clone(),
        router: routing.router.clone(),
        watches: watches.clone(),
        keyring: base.keyring.clone(),
        verifier: base.verifier.clone(),
        view: view(base, host, routing),
        leaders: routing.leaders.clone(),
        backups: backups(base, host, routing),
        gauges: Gauges {
            engine: base.engine.clone(),
            identity: base.identity.clone(),
            shard_map: base.shard_map.clone(),
            running: host.running.clone(),
            placement: host.placement.clone(),
            routes: routing.routes.clone(),
        },
        peer_service: peer_service(base, host, routing, &bootstrap, &exchange, registration, watches),
        exchange,
        bootstrap,
        readiness,
        availability,
        fenced: watch::Sender::new(false),
        shutdown: Shutdown {
            peers: base.peers.clone(),
            running: host.running.clone(),
            lifecycle: lifecycle.clone(),
            stopping: host.stopping.clone(),
            tasks: Mutex::default(),
        },
    }
}

fn view(base: &Base, host: &Host, routing: &Routing) -> NodeView {
    NodeView {
        identity: base.identity.clone(),
        node: host.node.clone(),
        reports: base.reports.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        placement: host.placement.clone(),
        routes: routing.routes.clone(),
        leaders: routing.leaders.clone(),
        settings_check: host.settings_check.clone(),
        log_writer: base.log_writer.clone(),
    }
}

fn probes(
    options: &Options,
    base: &Base,
    host: &Host,
    routing: &Routing,
    bootstrap: &Arc<Bootstrap>,
) -> (Arc<Readiness>, AvailabilityMonitor) {
    let readiness = Arc::new(Readiness {
        node: host.node.clone(),
        identity: base.identity.clone(),
        shard_map: base.shard_map.clone(),
        keyring: base.keyring.clone(),
        reports: base.reports.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        placement: host.placement.clone(),
        routes: routing.routes.clone(),
        settings_check: host.settings_check.clone(),
        bootstrap: bootstrap.clone(),
    });
    let availability = AvailabilityMonitor {
        identity: base.identity.clone(),
        shard_map: base.shard_map.clone(),
        reports: base.reports.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        placement: host.placement.clone(),
        router: routing.router.clone(),
        readiness: readiness.clone(),
        debouncer: Mutex::new(Debouncer::new(options.peer_cache.cut_off_shards.clone(), options.timings)),
    };
    (readiness, availability)
}

fn backups(base: &Base, host: &Host, routing: &Routing) -> Backups {
    let sources = SourceFinder {
        env: base.env.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        placement: host.placement.clone(),
        routes: routing.routes.clone(),
    };
    Backups {
        env: base.env.clone(),
        identity: base.identity.clone(),
        router: routing.router.clone(),
        sources,
        sessions: host.backup_sessions.clone(),
        settings: base.reports.settings(),
        permits: Arc::new(Semaphore::new(crate::backup::CONCURRENT_MAX)),
    }
}

fn peer_service(
    base: &Base,
    host: &Host,
    routing: &Routing,
    bootstrap: &Arc<Bootstrap>,
    exchange: &Arc<Exchange>,
    registration: &Arc<Registration>,
    watches: Arc<ChangeWatches>,
) -> PeerService {
    let handshakes = Arc::new(Handshakes {
        identity: base.identity.clone(),
        reports: base.reports.clone(),
        peers: base.peers.clone(),
        running: host.running.clone(),
        registry: host.registry.clone(),
        bootstrap: bootstrap.clone(),
    });
    let shards = ShardRequests { shard_map: base.shard_map.clone(), running: host.running.clone() };
    let requests = Arc::new(Requests {
        running: host.running.clone(),
        leader_streams: host.leader_streams.clone(),
        leaders: routing.leaders.clone(),
        joins: routing.joins.clone(),
        bootstrap: bootstrap.clone(),
        exchange: exchange.clone(),
        registration: registration.clone(),
        shards,
        watches,
        backup_sessions: host.backup_sessions.clone(),
    });
    let failover = Arc::new(Failover {
        peers: base.peers.clone(),
        running: host.running.clone(),
        leader_streams: host.leader_streams.clone(),
        stopping: host.stopping.clone(),
    });
    PeerService {
        identity: base.identity.clone(),
        clock: base.env.clock.clone(),
        running: host.running.clone(),
        handshakes,
        requests,
        failover,
        stopping: host.stopping.clone(),
    }
}
