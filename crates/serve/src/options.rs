//! Turns the configuration into the node's options.

use std::sync::Arc;
use std::time::Duration;

use kindred_backup::S3Settings;
use kindred_config::{Config, OFF, Tokens};
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_node::{EventOptions, FailpointMode, Options, RaftOptions, TokenOptions};
use kindred_rocks::RocksEngine;
use kindred_store::engine;
use kindred_store::log_writer::LogWriter;
use kindred_wire::net::Tcp;
use kindred_wire::tasks::CriticalTasks;
use tokio::sync::watch;

use crate::archive::store::LocationStore;
use crate::setup::Setup;

/// How long a node whose log writer has failed may take to record why. It acknowledges no write meanwhile.
const RECORD_TIMEOUT: Duration = Duration::from_secs(1);

/// Ends the process when the log writer fails. A write that may not have reached the disk must never be acknowledged,
/// and a failed sync is never retried. Damage only ends the run, in which the writer then refuses every write.
struct LogWriterGuard(watch::Sender<String>);

impl LogWriterGuard {
    fn on_error(&self, error: engine::Error) {
        if !matches!(error, engine::Error::Corrupt(_)) {
            self.fail(error);
        }
    }

    fn fail(&self, cause: impl std::fmt::Display) {
        if self.0.send(cause.to_string()).is_ok() {
            std::thread::park_timeout(RECORD_TIMEOUT);
        }
        fail(cause);
    }
}

impl Drop for LogWriterGuard {
    /// The log writer's thread owns the guard, so this sees its panic.
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.fail("the log writer panicked");
        }
    }
}

pub(crate) fn fail(cause: impl std::fmt::Display) -> ! {
    kindred_process::fail(&format!("{cause}; stopping this node"))
}

/// `write_failure` gets the cause if the log writer fails. Its receiver must then call [`fail`].
pub(crate) fn node_options(
    setup: &Setup,
    engine: &Arc<RocksEngine>,
    tasks: &CriticalTasks,
    cache: &kindred_node::PeerCache,
    write_failure: watch::Sender<String>,
) -> anyhow::Result<Options> {
    let Setup { config, keks, transport, .. } = setup;
    let env = kindred_client::env::real();
    let guard = LogWriterGuard(write_failure);
    Ok(Options {
        engine: engine.clone(),
        log_writer: LogWriter::run_thread(engine.clone(), Box::new(move |error| guard.on_error(error)))?,
        env: env.clone(),
        net: transport.net.clone(),
        name: config.node.name.clone(),
        address: config.address().cloned().unwrap_or_default(),
        direct_address: config.direct_address(),
        peer_cache: cache.clone(),
        region: config.node.region.clone(),
        zone: config.node.zone.clone(),
        probation: Duration::ZERO,
        peers: config.cluster.peers.clone(),
        bootstrap_window: config.take_bootstrap_window(&env),
        replace_after: Duration::from_millis(config.placement.replace_after_ms),
        split_above: config.cluster.split_above()?,
        snapshot_rate: config.raft.snapshot_rate()?,
        account_recovery_wait: config.account_recovery.wait()?,
        reuses_deleted_ids: config.accounts.reuse_deleted_ids,
        join: config.accounts.join.for_node(),
        events: EventOptions {
            retention: config.events.retention()?,
            locks: config.events.locks,
            webhooks: setup.webhooks.clone(),
        },
        archive: (!setup.is_drill)
            .then(|| Arc::new(LocationStore::new(S3Settings::from_env(setup.has_instance_credentials))) as _),
        map: shard_map(config),
        keks: keks.keks(),
        listen_gateway: config.listen.gateway.clone(),
        listen_node: config.listen.node.clone(),
        raft: raft(config),
        failpoints: if config.testing.points { FailpointMode::Served } else { FailpointMode::Off },
        limits: setup.limits,
        admission: config.admission.for_node(),
        plaintext: transport.plaintext,
        operations: None,
        tokens: tokens(config),
        build: setup.build.clone(),
        cluster_id: config.cluster.id()?,
        critical: tasks.clone(),
    })
}

pub fn shared_settings(config: &Config) -> anyhow::Result<Settings> {
    Ok(kindred_node::shared_settings(&shard_map(config), config.cluster.id()?, &tokens(config), raft(config)))
}

pub(crate) fn shard_map(config: &Config) -> ShardMap {
    ShardMap::initial(&config.cluster.regions, config.cluster.shards_per_region)
}

fn raft(config: &Config) -> RaftOptions {
    RaftOptions {
        heartbeat_ms: config.raft.heartbeat_ms,
        election_min_ms: config.raft.election_min_ms,
        election_max_ms: config.raft.election_max_ms,
        snapshot_every_entries: config.raft.snapshot_every_entries,
    }
}

fn tokens(config: &Config) -> TokenOptions {
    let listen = Some(config.listen.web.clone()).filter(|listen| listen != OFF);
    let web = listen.map(|listen| kindred_node::web::Options { net: Arc::new(Tcp), listen });
    let Tokens { issuer, status_lists } = config.tokens.clone();
    TokenOptions { issuer, status_lists, web }
}
