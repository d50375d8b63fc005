//! `kindred serve`: runs one node.

pub mod archive;
mod backend;
mod crash_log;
pub mod damage;
pub mod drill;
mod health_files;
mod hosts_file;
mod kubernetes_zone;
pub mod peer_cache;
pub mod sampler;

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_backend::BackendApi;
use kindred_backup::S3Settings;
use kindred_config::region_keys::KekFile;
use kindred_config::{Config, Mode, OFF, Overrides, Tokens};
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::{Build, ClusterVersion};
use kindred_node::operations::Operations;
use kindred_node::{
    EventOptions, FailpointMode, Limits, Node, Options, Plaintext, RaftOptions, TokenOptions, WebhookEndpoint,
};
use kindred_process::open_files;
use kindred_process::output::{Exit, Output};
use kindred_process::signals::{self, Hangup};
use kindred_rocks::RocksEngine;
use kindred_store::engine;
use kindred_store::log_writer::LogWriter;
use kindred_telemetry::server;
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tasks::CriticalTasks;
use kindred_wire::tls::Tls;
use tokio::sync::{Notify, oneshot};

use crate::archive::store::LocationStore;
use crate::crash_log::CrashLog;
use crate::health_files::HealthFiles;

/// Shutdown polls for up to three seconds until all other references to the store are dropped.
const CLOSE_POLLS_MAX: u32 = 300;
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the backend API's calls in progress may delay the shutdown.
const BACKEND_GRACE: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    #[command(flatten)]
    overrides: Overrides,
    /// To archive the log in S3 when no AWS_* variable gives credentials, ask the EC2 instance metadata service.
    #[arg(long, env = "KINDRED_INSTANCE_CREDENTIALS")]
    instance_credentials: bool,
    /// Exit when standard input closes, so that the node does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
    /// Validate the configuration, its files and an existing data directory, and exit. Changes nothing.
    ///
    /// Run it on the node's machine, as the node's user: it also tries to bind the listen addresses. It does not
    /// contact other nodes. Settings that can work but are probably mistakes give warnings (`warnings` in JSON), which
    /// do not change the exit code.
    #[arg(long)]
    check: bool,
    /// Output format for --check.
    #[arg(long, value_enum, default_value_t, requires = "check")]
    output: Output,
}

/// Runs the node until SIGTERM or SIGINT.
pub fn run(args: Args, build: Build) -> anyhow::Result<()> {
    if args.check {
        return check(&args.config, args.overrides, args.output, build);
    }
    let reload = Arc::new(Notify::new());
    signals::install(Hangup::Notifies(reload.clone()))?;
    let mut setup = Setup::load(&args.config, args.overrides, build.clone()).map_err(Exit::usage)?;
    setup.has_instance_credentials = args.instance_credentials;
    server::init(&setup.config.telemetry, server::Component::Node, &build, Some(&setup.config.node.name))?;
    if args.lifeline {
        kindred_process::watch_parent();
    }
    setup.warnings.iter().for_each(|warning| tracing::warn!("{warning}"));
    // What outlasts a run of the node has a thread of its own, so that the operations port always answers.
    let runtime = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build()?;
    let tasks = CriticalTasks::default();
    let operations = runtime.block_on(serve_operations(&setup.config.listen.operations, &tasks, &build))?;
    let interval = Duration::from_millis(setup.config.tls.as_ref().map_or(5_000, |tls| tls.reload_interval_ms));
    runtime.block_on(async { setup.transport.watch_certificates(interval, reload, &tasks) });
    // A parent such as `kindred demo` or `kindred bench` kills its nodes on purpose.
    let logs_crashes = !args.lifeline;
    while let Ending::Damaged(cause) = run_node(&mut setup, &tasks, operations.as_ref(), logs_crashes)? {
        let replacing = damage::replace_store(&setup, &args.config, operations.as_deref(), &cause);
        let Some(replaced) = runtime.block_on(signals::unless_interrupted(replacing)) else { break };
        replaced?;
        operations.iter().for_each(|operations| operations.reset());
        setup.prepare_listeners()?;
    }
    Ok(())
}

/// Why a run of the node has ended.
enum Ending {
    Interrupted,
    /// The whole store must be replaced, for this cause.
    Damaged(String),
}

/// Opens the store and runs the node on it. Once this returns, no replica runs and the store is closed.
fn run_node(
    setup: &mut Setup,
    tasks: &CriticalTasks,
    operations: Option<&Arc<Operations>>,
    logs_crashes: bool,
) -> anyhow::Result<Ending> {
    let data_dir = setup.config.node.data_dir.clone();
    let opening = || format!("open data directory {}", data_dir.display());
    std::fs::create_dir_all(&data_dir).with_context(opening)?;
    let engine = match RocksEngine::open(&data_dir).and_then(|engine| engine.verify().map(|()| engine)) {
        Err(engine::Error::Corrupt(cause)) => return Ok(Ending::Damaged(cause)),
        opened => opened.with_context(opening)?,
    };
    let runtime = kindred_process::runtime(setup.config.node.worker_threads)?;
    if setup.config.node.zone.is_empty() {
        setup.config.node.zone = runtime.block_on(kubernetes_zone::lookup(&data_dir));
    }
    let now_ms = kindred_client::env::real().clock.wall_ms();
    let crashes = logs_crashes.then(|| CrashLog::start(&data_dir, now_ms));
    let probation = crashes.as_ref().map(CrashLog::probation).unwrap_or_default();
    let served = runtime.block_on(serve(setup, &engine, tasks.clone(), operations.cloned(), probation));
    if let (Some(crashes), Ok(_)) = (crashes, &served) {
        crashes.stop();
    }
    // Dropping the runtime drops all tasks, which also stops the log writer's thread.
    drop(runtime);
    if let Some(operations) = operations {
        operations.set_stopped(vec!["this node is stopping".to_owned()]);
    }
    close(engine);
    served
}

fn check(file: &Path, overrides: Overrides, output: Output, build: Build) -> anyhow::Result<()> {
    let Setup { config, keks, transport, mut warnings, .. } =
        Setup::load(file, overrides, build).map_err(Exit::usage)?;
    warnings.extend(kindred_telemetry::Settings::from_env().err().as_ref().map(server::tracing_warning));
    warnings.extend(check_store(file, &config, &keks)?);
    warnings.extend(transport.tls.and_then(|tls| tls.expiry_warning()));
    if output == Output::Table {
        warnings.iter().for_each(|warning| eprintln!("kindred: warning: {warning}"));
    }
    let text = format!("{}: the configuration is valid", file.display());
    output.print(&serde_json::json!({ "config": file, "good": true, "warnings": warnings }), text)
}

/// Fails if the data directory belongs to another node, other settings or a newer binary. Returns warnings about
/// token settings and keys that differ from the stored ones. A node may be using the data directory.
fn check_store(file: &Path, config: &Config, keks: &KekFile) -> anyhow::Result<Vec<String>> {
    let data_dir = &config.node.data_dir;
    let engine = RocksEngine::open_read_only(data_dir).map_err(|error| match error {
        engine::Error::Corrupt(cause) => anyhow::Error::msg(damage::describe(config, file, &cause)),
        error => error.into(),
    });
    let Some(engine) = engine.with_context(|| format!("read data directory {}", data_dir.display()))? else {
        return Ok(Vec::new());
    };
    let map = shard_map(config);
    let settings = shared_settings(config)?;
    kindred_replica::check_data_dir(&*engine, &config.node.name, &settings, &map, ClusterVersion::LATEST)
        .map_err(|error| start_error(error.into(), config))?;
    let vault = Arc::new(kindred_node::vault::KekVault { keks: keks.keks(), env: kindred_client::env::real() });
    let differences = kindred_replica::stored_differences(&*engine, &settings, &map, vault)?;
    let migration = kindred_replica::legacy::version_to_migrate(&*engine)?.map(|version| {
        format!(
            "the data directory has cluster version {version}, so the node would migrate it, which cannot be undone \
             and needs all nodes stopped; see docs/how-to/upgrade.md"
        )
    });
    Ok(differences.into_iter().map(|it| format!("{it}; the node would stay unready")).chain(migration).collect())
}

fn start_error(error: kindred_node::Error, config: &Config) -> anyhow::Error {
    match error {
        kindred_node::Error::Replica(error) if error.is_mismatch() => {
            Exit::usage(format!("{}: {error}", config.node.data_dir.display()))
        }
        error => error.into(),
    }
}

/// Everything that startup needs, loaded and validated without changing any file.
struct Setup {
    build: Build,
    config: Config,
    keks: KekFile,
    transport: Transport,
    /// The configured limits, lowered to fit the limit on open files.
    limits: Limits,
    /// Taken when the listener starts.
    backend: Option<kindred_backend::Options>,
    webhooks: Vec<Arc<dyn WebhookEndpoint>>,
    is_drill: bool,
    has_instance_credentials: bool,
    warnings: Vec<String>,
}

impl Setup {
    fn load(file: &Path, overrides: Overrides, build: Build) -> anyhow::Result<Self> {
        let mut config = Config::load(file, overrides)?;
        let keks = KekFile::for_node(&config.cluster)?;
        let transport = Transport::new(&config)?;
        config.check_data_dir()?;
        let limits = config.limits.for_node();
        let mut warnings = config.preflight(&keks)?;
        let mut webhooks = backend::webhooks(&config)?;
        let is_drill = drill::is_drill(&config.node.data_dir);
        if is_drill {
            drill::isolate(&mut config);
            webhooks.clear();
            warnings.push("this is a drill: the node talks to no other, sends no webhooks and archives nothing".into());
        }
        let mut setup = Self {
            build,
            config,
            keks,
            transport,
            limits,
            backend: None,
            webhooks,
            is_drill,
            has_instance_credentials: false,
            warnings,
        };
        let warning = setup.prepare_listeners()?;
        setup.warnings.extend(warning);
        Ok(setup)
    }

    /// Sets `backend` and `limits` for the next run. Returns a warning if it has lowered the limits.
    fn prepare_listeners(&mut self) -> anyhow::Result<Option<String>> {
        self.backend = backend::options(&self.config)?;
        self.limits = self.config.limits.for_node();
        fit_open_files(&self.config, &mut self.limits, self.backend.as_mut())
    }
}

fn fit_open_files(
    config: &Config,
    limits: &mut Limits,
    backend: Option<&mut kindred_backend::Options>,
) -> anyhow::Result<Option<String>> {
    let mut listeners = vec![
        ("limits.connections_max", &mut limits.connections_max),
        ("limits.node_connections_max", &mut limits.node_connections_max),
    ];
    if config.listen.web != OFF {
        listeners.push(("listen.web", &mut limits.web_connections_max));
    }
    listeners.extend(backend.map(|backend| ("listen.backend", &mut backend.connections_max)));
    let reserved = usize::from(kindred_rocks::OPEN_FILES_MAX)
        + kindred_node::operations::CONNECTIONS_MAX
        + config.cluster.peers.len();
    open_files::fit(reserved, &mut listeners)
}

struct Transport {
    net: Arc<dyn Net>,
    tls: Option<Arc<Tls>>,
    plaintext: Option<Plaintext>,
}

impl Transport {
    fn new(config: &Config) -> anyhow::Result<Self> {
        let section = config.tls.as_ref().context("missing [tls] section")?;
        let tcp = hosts_file::tcp(config.listen.hosts_file.clone());
        if section.mode == Mode::Plaintext {
            let plaintext = Some(Plaintext { gateway: section.granted_role()? });
            return Ok(Self { net: tcp, tls: None, plaintext });
        }
        let tls = Tls::node(tcp, section.files()?, section.role_mapping()?, &config.node.name);
        let tls = Arc::new(tls.context("tls")?);
        Ok(Self { net: tls.clone(), tls: Some(tls), plaintext: None })
    }

    /// Reloads the certificates periodically and whenever `reload` is notified.
    fn watch_certificates(&self, interval: Duration, reload: Arc<Notify>, tasks: &CriticalTasks) {
        if let Some(tls) = &self.tls {
            tracing::info!(identity = %tls.subject(), "mutual TLS enabled");
            tasks.spawn("certificate reload", tls.clone().reload_loop(interval, reload));
        } else {
            tracing::warn!("TLS is disabled: every client that reaches a listener is granted its role");
        }
    }
}

/// Closes the store before exit. RocksDB must not be running on another thread while static destructors run.
fn close(engine: Arc<RocksEngine>) {
    for _ in 0..CLOSE_POLLS_MAX {
        if Arc::strong_count(&engine) == 1 {
            break;
        }
        std::thread::park_timeout(CLOSE_POLL_INTERVAL);
    }
    drop(engine);
    tracing::info!("stopped");
}

/// Ends the process when the log writer fails. A write that may not have reached the disk must never be acknowledged,
/// and a failed sync is never retried. Damage only ends the run, in which the writer then refuses every write.
struct LogWriterGuard;

impl LogWriterGuard {
    fn on_error(&self, error: engine::Error) {
        if !matches!(error, engine::Error::Corrupt(_)) {
            self.fail(error);
        }
    }

    fn fail(&self, cause: impl std::fmt::Display) {
        kindred_process::fail(&format!("{cause}; stopping this node"));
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

async fn serve(
    setup: &mut Setup,
    engine: &Arc<RocksEngine>,
    tasks: CriticalTasks,
    operations: Option<Arc<Operations>>,
    probation: Duration,
) -> anyhow::Result<Ending> {
    let backend = match setup.backend.take() {
        Some(options) => Some((options, backend::listen(&setup.config).await?)),
        None => None,
    };
    let Setup { config, keks, .. } = &*setup;
    let env = kindred_client::env::real();
    let cache = peer_cache::load(&config.node.data_dir);
    let (health_files, stored_health) = HealthFiles::load(&config.node.data_dir);
    let options = Options { operations, probation, ..node_options(setup, engine, &tasks, &cache)? };
    let node = match Node::start(options).await {
        Err(kindred_node::Error::Replica(error)) if error.is_corruption() => {
            return Ok(Ending::Damaged(error.to_string()));
        }
        started => started.map_err(|error| start_error(error, config))?,
    };
    let health_files = Arc::new(parking_lot::Mutex::new(health_files));
    let health = node.health_history().clone();
    health.restore(&stored_health);
    drop(stored_health);
    tracing::info!(
        name = %config.node.name, region = %config.node.region, gateway = %node.gateway_address(),
        may_lead = keks.regions().join(","),
        "node started"
    );
    if config.listen.operations != OFF {
        tasks.spawn("metrics sampler", sampler::sample_node(node.replicas().clone(), engine.clone()));
    }
    let saving = peer_cache::save_changes(node.replicas().clone(), config.node.data_dir.clone(), cache);
    let saving = tasks.spawn("peer cache", saving);
    let saving_health = tasks.spawn("health history", HealthFiles::save_changes(health_files.clone(), health.clone()));
    let (stop_backend, backend_stopped) = oneshot::channel::<()>();
    let backend = backend.map(|(options, listener)| {
        tracing::info!(address = %config.listen.backend, tls = options.tls.is_some(), "serving the backend API");
        let api = BackendApi::new(options, node.services(), node.replicas().clone(), &env);
        tasks.spawn("backend listener", api.serve(listener, async { _ = backend_stopped.await }))
    });
    let ending = tokio::select! {
        biased;
        () = signals::interrupted() => Ok(Ending::Interrupted),
        cause = damage::detect(engine, &node) => Ok(Ending::Damaged(cause)),
        task = tasks.panicked() => Err(kindred_process::task_panicked(task)),
    };
    saving.abort();
    tracing::info!("not ready: shutting down and transferring leadership");
    drop(stop_backend);
    if let Some(backend) = backend {
        let _ = tokio::time::timeout(BACKEND_GRACE, backend).await;
    }
    node.shutdown(SHUTDOWN_TIMEOUT).await;
    saving_health.abort();
    health_files.lock().save(&health);
    ending
}

fn node_options(
    setup: &Setup,
    engine: &Arc<RocksEngine>,
    tasks: &CriticalTasks,
    cache: &kindred_node::PeerCache,
) -> anyhow::Result<Options> {
    let Setup { config, keks, transport, .. } = setup;
    let env = kindred_client::env::real();
    let guard = LogWriterGuard;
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

/// The network over which the node reaches its peers.
pub fn peer_net(config: &Config) -> anyhow::Result<Arc<dyn Net>> {
    Ok(Transport::new(config)?.net)
}

pub fn shared_settings(config: &Config) -> anyhow::Result<Settings> {
    Ok(kindred_node::shared_settings(&shard_map(config), config.cluster.id()?, &tokens(config), raft(config)))
}

fn shard_map(config: &Config) -> ShardMap {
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

/// Installs the metrics recorder and starts the operations port. Without that port no metrics are recorded.
async fn serve_operations(
    listen: &str,
    tasks: &CriticalTasks,
    build: &Build,
) -> anyhow::Result<Option<Arc<Operations>>> {
    if listen == OFF {
        return Ok(None);
    }
    let render = server::metrics(tasks, server::Component::Node, build)?;
    let listener = Tcp.listen(listen.to_owned()).await;
    let listener = listener.map_err(|source| kindred_node::Error::Listen { address: listen.to_owned(), source })?;
    let operations = Operations::new(render);
    tasks.spawn("operations listener", operations.clone().serve(listener, kindred_client::env::real()));
    Ok(Some(operations))
}
