//! Sets up logging to standard error and the Prometheus metrics recorder.

use std::sync::Arc;
use std::time::Duration;

use kindred_cli::process::logging;
use kindred_node::operations::Render;
use kindred_wire::tasks::CriticalTasks;
use metrics_exporter_prometheus::{Matcher, PrometheusBuilder};

/// Name, type, labels and help of the metric that every server has.
const LINES_DROPPED: (&str, &str, &str, &str) = (
    "kindred_process_log_lines_dropped_total",
    "counter",
    "",
    "Log lines lost because standard error was closed or read too slowly",
);
const UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
const SECONDS_BUCKETS: [f64; 15] =
    [0.0005, 0.001, 0.0025, 0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1.0, 2.5, 5.0, 10.0, 30.0];
/// A stage of a pairing may wait for the user or for a history transfer.
const STAGE_BUCKETS: [f64; 12] = [0.005, 0.025, 0.1, 0.25, 1.0, 2.5, 5.0, 10.0, 30.0, 60.0, 180.0, 900.0];
const COMMANDS_BUCKETS: [f64; 9] = [1.0, 2.0, 4.0, 8.0, 16.0, 32.0, 64.0, 128.0, 256.0];

/// Starts logging, with the version as the first line.
pub fn init(config: &kindred_cli::config::Telemetry) -> anyhow::Result<()> {
    let logs = tracing_subscriber::fmt().with_env_filter(config.filter()?);
    // Internal errors would be reported with `eprintln!`, which can block or panic.
    let logs = logs.with_writer(logging::writer()).with_ansi(false).log_internal_errors(false);
    let started = if config.log_format == "json" { logs.json().try_init() } else { logs.try_init() };
    started.map_err(|error| anyhow::anyhow!("logging: {error}"))?;
    tracing::info!(pid = std::process::id(), "starting kindred {}", *crate::VERSION);
    Ok(())
}

/// Installs the global Prometheus recorder. Until then, as in simulations, the metrics macros do nothing.
pub fn metrics(tasks: &CriticalTasks) -> anyhow::Result<Render> {
    let recorder = PrometheusBuilder::new()
        .set_buckets_for_metric(Matcher::Suffix("_seconds".into()), &SECONDS_BUCKETS)?
        .set_buckets_for_metric(Matcher::Full("kindred_frontend_pairing_stage_seconds".into()), &STAGE_BUCKETS)?
        .set_buckets_for_metric(Matcher::Suffix("_commands".into()), &COMMANDS_BUCKETS)?
        .build_recorder();
    let handle = recorder.handle();
    ::metrics::set_global_recorder(recorder).map_err(|error| anyhow::anyhow!("metrics: {error}"))?;
    kindred_wire::metrics::describe();
    ::metrics::describe_counter!(LINES_DROPPED.0, LINES_DROPPED.3);
    let upkeep = handle.clone();
    tasks.spawn("metrics upkeep", async move {
        // Histogram samples accumulate in buffers until a scrape or upkeep drains them.
        loop {
            tokio::time::sleep(UPKEEP_INTERVAL).await;
            upkeep.run_upkeep();
        }
    });
    Ok(Arc::new(move || {
        ::metrics::counter!(LINES_DROPPED.0).absolute(logging::dropped_lines());
        handle.render()
    }))
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    type Row = (&'static str, &'static str, &'static str, &'static str);

    fn all() -> impl Iterator<Item = &'static Row> {
        let crates = [
            kindred_wire::metrics::ALL,
            kindred_replica::metrics::ALL,
            kindred_frontend::metrics::ALL,
            kindred_node::metrics::ALL,
            crate::edge::metrics::ALL,
            kindred_gateway::metrics::ALL,
            &[super::LINES_DROPPED],
        ];
        crates.into_iter().flatten()
    }

    #[test]
    fn documented_metrics_match_code() {
        let text = include_str!("../../../docs/reference/metrics.md");
        let rows = text.lines().filter(|line| line.starts_with("| `kindred_"));
        let documented: BTreeSet<_> = rows.map(str::to_owned).collect();
        let row = |(name, kind, labels, help): &Row| format!("| `{name}` | {kind} | {labels} | {help} |");
        let expected: BTreeSet<_> = all().map(|metric| row(metric).replace("|  |", "| |")).collect();
        let (missing, unknown): (Vec<_>, Vec<_>) =
            (expected.difference(&documented).collect(), documented.difference(&expected).collect());
        assert!(missing.is_empty() && unknown.is_empty(), "missing {missing:#?}, unknown {unknown:#?}");
    }

    #[test]
    fn metric_names_follow_convention() {
        let mut problems = Vec::new();
        for (name, kind, _, help) in all() {
            let words: Vec<_> = name.split('_').collect();
            let has_crate_prefix = matches!(
                words[..2],
                ["kindred", "process" | "wire" | "replica" | "frontend" | "node" | "edge" | "gateway"]
            );
            let has_valid_suffix = (*kind == "counter") == name.ends_with("_total");
            if !has_crate_prefix || !has_valid_suffix || help.is_empty() || name.ends_with("_ms") {
                problems.push(name);
            }
        }
        assert!(problems.is_empty(), "{problems:?}");
        assert!(all().count() >= 12);
    }
}
