//! Runs the node until a signal, and replaces its store if that is damaged.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use kindred_backend::BackendApi;
use kindred_config::OFF;
use kindred_core::cluster::version::Build;
use kindred_node::operations::Operations;
use kindred_node::{Node, Options};
use kindred_process::output::Exit;
use kindred_process::signals::{self, Hangup};
use kindred_rocks::RocksEngine;
use kindred_store::engine;
use kindred_telemetry::server;
use kindred_wire::net::{Net as _, Tcp};
use kindred_wire::tasks::CriticalTasks;
use tokio::sync::{Notify, oneshot, watch};

use crate::Args;
use crate::check::{check, start_error};
use crate::crash_log::CrashLog;
use crate::health_files::HealthFiles;
use crate::options::{fail, node_options};
use crate::setup::Setup;
use crate::{backend, damage, kubernetes_zone, peer_cache, sampler};

/// Shutdown polls for up to three seconds until all other references to the store are dropped.
const CLOSE_POLLS_MAX: u32 = 300;
const CLOSE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the backend API's calls in progress may delay the shutdown.
const BACKEND_GRACE: Duration = Duration::from_secs(1);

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
    let (report_failure, mut write_failure) = watch::channel(String::new());
    let options = Options { operations, probation, ..node_options(setup, engine, &tasks, &cache, report_failure)? };
    let node = match Node::start(options).await {
        Err(kindred_node::Error::Replica(error)) if error.is_corruption() => {
            return Ok(Ending::Damaged(error.to_string()));
        }
        started => started.map_err(|error| start_error(error, config))?,
    };
    let health_files = Arc::new(parking_lot::Mutex::new(health_files));
    let health = node.health_history().clone();
    health_files.lock().restore(&health, &stored_health);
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
        Ok(()) = write_failure.changed() => {
            let cause = write_failure.borrow().clone();
            health.announce_stop(&format!("it could not write to its disk ({cause})")).await;
            health_files.lock().save(&health);
            fail(cause)
        }
        () = signals::interrupted() => Ok(Ending::Interrupted),
        cause = damage::detect(engine, &node) => Ok(Ending::Damaged(cause)),
        task = tasks.panicked() => Err(kindred_process::task_panicked(task)),
    };
    drop(write_failure);
    saving.abort();
    match &ending {
        Ok(Ending::Interrupted) => health.announce_stop("it was stopped").await,
        Ok(Ending::Damaged(cause)) => health.announce_stop(&format!("its data was damaged ({cause})")).await,
        Err(_) => {}
    }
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
