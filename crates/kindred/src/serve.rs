//! `kindred serve`: runs one node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_cli::config::{Config, Mode, OFF, Overrides, Tokens};
use kindred_cli::output::{Exit, Output, exit};
use kindred_cli::process::{runtime, stop_signal, watch_parent};
use kindred_cli::region_keys::KekFile;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_node::{FailpointMode, Node, Options, Plaintext, RaftOptions, TokenOptions};
use kindred_rocks::RocksEngine;
use kindred_store::log_writer::LogWriter;
use kindred_wire::net::{Net, Tcp};
use kindred_wire::tls::Tls;
use tokio::signal::unix::{SignalKind, signal};

use crate::telemetry;

/// Shutdown polls for up to three seconds until all other references to the store are dropped.
const CLOSE_POLLS_MAX: u32 = 300;
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct Args {
    /// Configuration file (TOML).
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    /// Override node.name.
    #[arg(long)]
    name: Option<String>,
    /// Override node.data_dir.
    #[arg(long, value_name = "DIR")]
    data_dir: Option<PathBuf>,
    /// Override listen.gateway.
    #[arg(long, value_name = "HOST:PORT")]
    listen_gateway: Option<String>,
    /// Override listen.node.
    #[arg(long, value_name = "HOST:PORT")]
    listen_node: Option<String>,
    /// Exit when standard input closes, so that the node does not outlive its parent.
    #[arg(long, hide = true)]
    lifeline: bool,
    /// Validate the configuration and exit.
    #[arg(long)]
    check: bool,
    /// Output format for --check.
    #[arg(long, value_enum, default_value_t, requires = "check")]
    output: Output,
}

/// Runs the node until SIGTERM or SIGINT.
pub fn run(args: Args) -> anyhow::Result<()> {
    let overrides =
        Overrides { name: args.name, data_dir: args.data_dir, gateway: args.listen_gateway, node: args.listen_node };
    let (config, keks, transport) = prepare(&args.config, overrides).map_err(Exit::usage)?;
    if args.check {
        let text = format!("{}: the configuration is valid", args.config.display());
        return args.output.print(&serde_json::json!({ "config": args.config, "good": true }), text);
    }
    if args.lifeline {
        watch_parent();
    }
    telemetry::init(&config.telemetry)?;
    let runtime = runtime(config.node.worker_threads)?;
    let engine = runtime.block_on(serve(config, &keks, transport))?;
    // Dropping the runtime drops all tasks, which also stops the log writer's thread.
    drop(runtime);
    close(engine);
    Ok(())
}

/// Loads and validates everything that startup needs, without changing anything.
fn prepare(file: &std::path::Path, overrides: Overrides) -> anyhow::Result<(Config, KekFile, Transport)> {
    let config = Config::load(file, overrides)?;
    let keks = KekFile::for_node(&config.cluster)?;
    let transport = Transport::new(&config)?;
    config.check_data_dir()?;
    Ok((config, keks, transport))
}

struct Transport {
    net: Arc<dyn Net>,
    tls: Option<Arc<Tls>>,
    plaintext: Option<Plaintext>,
}

impl Transport {
    fn new(config: &Config) -> anyhow::Result<Self> {
        let section = config.tls.as_ref().context("missing [tls] section")?;
        if section.mode == Mode::Plaintext {
            let plaintext = Some(Plaintext { gateway: section.granted_role()? });
            return Ok(Self { net: Arc::new(Tcp), tls: None, plaintext });
        }
        let tls = Tls::new(Arc::new(Tcp), section.files()?).context("tls")?;
        tls.for_node(&config.node.name).context("tls.certificate")?;
        let tls = Arc::new(tls);
        Ok(Self { net: tls.clone(), tls: Some(tls), plaintext: None })
    }

    /// Reloads certificates periodically and on SIGHUP. SIGHUP never terminates the process, even in plaintext mode.
    fn watch_certificates(&self, interval: Duration) -> anyhow::Result<()> {
        let mut hangup = signal(SignalKind::hangup())?;
        let reload = Arc::new(tokio::sync::Notify::new());
        if let Some(tls) = &self.tls {
            tracing::info!(identity = %tls.identity(), "mutual TLS enabled");
            tokio::spawn(tls.clone().reload_loop(interval, reload.clone()));
        } else {
            tracing::warn!("TLS is disabled: every client that reaches a listener is granted its role");
        }
        tokio::spawn(async move {
            while hangup.recv().await.is_some() {
                reload.notify_one();
            }
        });
        Ok(())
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

async fn serve(config: Config, keks: &KekFile, transport: Transport) -> anyhow::Result<Arc<RocksEngine>> {
    let env = kindred_client::env::real();
    let operations = operations(&config.listen.operations)?;
    let reload_ms = config.tls.as_ref().map_or(5_000, |tls| tls.reload_interval_ms);
    transport.watch_certificates(Duration::from_millis(reload_ms))?;
    std::fs::create_dir_all(&config.node.data_dir)?;
    let engine = RocksEngine::open(&config.node.data_dir)
        .with_context(|| format!("open data directory {}", config.node.data_dir.display()))?;
    // A write that may not have reached the disk must never be acknowledged, and a failed sync is never retried.
    let log_writer = LogWriter::run_thread(
        engine.clone(),
        Box::new(|error| {
            eprintln!("kindred: {error}; stopping this node");
            std::process::exit(i32::from(exit::FAILED));
        }),
    )?;
    let map = ShardMap::initial(&config.cluster.regions, config.cluster.shards_per_region);
    let node = Node::start(Options {
        engine: engine.clone(),
        log_writer,
        env: env.clone(),
        net: transport.net.clone(),
        name: config.node.name.clone(),
        address: config.address().cloned().unwrap_or_default(),
        region: config.node.region.clone(),
        zone: config.node.zone.clone(),
        peers: config.cluster.peers.clone(),
        bootstrap_window: keks.bootstrap_window(&env),
        replace_after: Duration::from_millis(config.placement.replace_after_ms),
        map,
        keks: keks.keks(),
        listen_gateway: config.listen.gateway.clone(),
        listen_node: config.listen.node.clone(),
        raft: RaftOptions {
            heartbeat_ms: config.raft.heartbeat_ms,
            election_min_ms: config.raft.election_min_ms,
            election_max_ms: config.raft.election_max_ms,
            snapshot_every_entries: config.raft.snapshot_every_entries,
        },
        failpoints: if config.testing.points { FailpointMode::Served } else { FailpointMode::Off },
        limits: config.limits.for_node(),
        plaintext: transport.plaintext,
        operations,
        tokens: tokens(&config),
        build: crate::build(),
        cluster_id: config.cluster.id()?,
        critical: kindred_wire::tasks::CriticalTasks::default(),
    })
    .await?;
    tracing::info!(
        name = %config.node.name, region = %config.node.region, gateway = %node.gateway_address(),
        may_lead = keks.regions().join(","),
        "node started"
    );
    stop_signal().await?;
    tracing::info!("shutting down: transferring leadership");
    node.shutdown(Duration::from_secs(10)).await;
    Ok(engine)
}

fn tokens(config: &Config) -> TokenOptions {
    let listen = Some(config.listen.web.clone()).filter(|listen| listen != OFF);
    let web = listen.map(|listen| kindred_node::web::Options { net: Arc::new(Tcp), listen });
    let Tokens { issuer, status_lists } = config.tokens.clone();
    TokenOptions { issuer, status_lists, web }
}

/// Installs the metrics recorder and returns the options of the operations port. Without that port no metrics are
/// recorded.
fn operations(listen: &str) -> anyhow::Result<Option<kindred_node::operations::Options>> {
    if listen == OFF {
        return Ok(None);
    }
    let handle = telemetry::metrics()?;
    let upkeep_handle = handle.clone();
    tokio::spawn(async move {
        // Histogram samples accumulate in buffers until a scrape or upkeep drains them.
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            upkeep_handle.run_upkeep();
        }
    });
    let render = telemetry::render(handle);
    Ok(Some(kindred_node::operations::Options { net: Arc::new(Tcp), listen: listen.to_owned(), render }))
}
