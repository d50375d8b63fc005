//! Sets up logging to standard error, tracing and the Prometheus metrics recorder.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::version::Build;
use kindred_node::operations::Render;
use kindred_process::logging;
use kindred_wire::tasks::CriticalTasks;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};

use crate::WithTraceIds;

/// A metric's name, type, labels and help.
pub type Row = (&'static str, &'static str, &'static str, &'static str);

const LINES_DROPPED: &str = "kindred_process_log_lines_dropped_total";
const BUILD_INFO: &str = "kindred_process_build_info";

/// The metrics that every server has.
pub const ALL: &[Row] = &[
    (LINES_DROPPED, "counter", "", "Log lines lost because standard error was closed or read too slowly"),
    (
        BUILD_INFO,
        "gauge",
        "component: node, gateway, sidecar, probe, agent; version; commit",
        "Always 1; the labels describe the program",
    ),
    crate::SPANS,
];
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
const SECONDS_BUCKETS: [f64; 15] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
/// A stage of a pairing may wait for the user or for a history transfer.
const STAGE_BUCKETS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 180.0, 900.0];
const COMMANDS_BUCKETS: [f64; 9] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0];

/// The kind of server.
#[derive(Clone, Copy)]
pub enum Component {
    Node,
    Gateway,
    Sidecar,
    Probe,
    Agent,
}

impl Component {
    fn name(self) -> &'static str {
        match self {
            Self::Node => "node",
            Self::Gateway => "gateway",
            Self::Sidecar => "sidecar",
            Self::Probe => "probe",
            Self::Agent => "agent",
        }
    }
}

/// What `kindred --version` prints after the program's name.
pub fn version_line(Build { version, commit, supports }: &Build) -> String {
    let commit = if commit.is_empty() { "unknown" } else { commit };
    format!("{version} (commit {commit}, cluster version {supports})")
}

/// Starts logging, with the version as the first line, and tracing if the environment configures it.
pub fn init(
    config: &kindred_config::Telemetry,
    component: Component,
    build: &Build,
    node: Option<&str>,
) -> anyhow::Result<()> {
    let mut filter = config.filter()?;
    // The library logs every failed batch, and at debug level the collector's replies, which may repeat credentials.
    if !config.log.contains("opentelemetry") {
        filter = filter.add_directive("opentelemetry-otlp=off".parse()?);
    }
    let logs = tracing_subscriber::fmt().with_env_filter(filter);
    // Internal errors would be reported with `eprintln!`, which can block or panic.
    let logs = logs.with_writer(logging::writer()).with_ansi(false).log_internal_errors(false);
    let started = if config.log_format == "json" {
        logs.json().map_event_format(WithTraceIds::json).try_init()
    } else {
        logs.map_event_format(WithTraceIds::text).try_init()
    };
    started.map_err(|error| anyhow::anyhow!("logging: {error}"))?;
    tracing::info!(pid = std::process::id(), "starting kindred {}", version_line(build));
    if let Err(error) = start_tracing(component, build, node) {
        tracing::warn!("{}", tracing_warning(&error));
    }
    Ok(())
}

/// A bad `OTEL_*` variable never stops a server: a platform may set it for every process, with a value that only other
/// SDKs support.
pub fn tracing_warning(error: &anyhow::Error) -> String {
    format!("tracing is off: {error:#}")
}

fn start_tracing(component: Component, build: &Build, node: Option<&str>) -> anyhow::Result<()> {
    let Some(traces) = crate::Settings::from_env()? else { return Ok(()) };
    let service = format!("kindred-{}", component.name());
    let mut resource = vec![("service.name", service.as_str()), ("service.version", build.version.as_str())];
    resource.extend(node.map(|name| ("service.instance.id", name)));
    crate::start(&traces, &resource)
}

pub fn describe(rows: &[Row]) {
    for (name, kind, _, help) in rows {
        match *kind {
            "counter" => ::metrics::describe_counter!(*name, *help),
            _ => ::metrics::describe_gauge!(*name, *help),
        }
    }
}

/// Installs the global Prometheus recorder. Until then, as in simulations, the metrics macros do nothing.
pub fn metrics(tasks: &CriticalTasks, component: Component, build: &Build) -> anyhow::Result<Render> {
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &SECONDS_BUCKETS)?
        .set_buckets_for_metric(Matcher::Full("kindred_frontend_pairing_stage_seconds".into()), &STAGE_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_commands".into()), &COMMANDS_BUCKETS)?
        .build_recorder();
    let handle = recorder.handle();
    ::metrics::set_global_recorder(recorder).map_err(|error| anyhow::anyhow!("metrics: {error}"))?;
    kindred_wire::metrics::describe();
    describe(ALL);
    let Build { version, commit, .. } = build.clone();
    ::metrics::gauge!(BUILD_INFO, "component" => component.name(), "version" => version, "commit" => commit).set(1.0);
    // Alerts on an increase need an initial zero sample.
    ::metrics::counter!(kindred_wire::metrics::TLS_RELOADS, "outcome" => "refused").increment(0);
    ::metrics::counter!(crate::SPANS.0, "outcome" => "failed").increment(0);
    let upkeep = handle.clone();
    tasks.spawn("metrics upkeep", async move {
        // Histogram samples accumulate in buffers until a scrape or upkeep drains them.
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            upkeep.run_upkeep();
        }
    });
    Ok(Arc::new(move || {
        ::metrics::counter!(LINES_DROPPED).absolute(logging::dropped_lines());
        handle.render()
    }))
}
