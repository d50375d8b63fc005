//! Prints the results of `kindred bench` as a table or JSON.

use kindred_launcher::cluster::REGIONS;
use kindred_process::output::table;
use serde_json::{Value, json};

use super::args::{Args, Operation};
use crate::harness::Measurement;
use crate::loadgen::driver::Pace;
use crate::loadgen::stats::{CallStats, QUANTILES};
use crate::workloads::validate::Mix;

pub(super) struct Point {
    pub(super) operation: Operation,
    pub(super) pace: Pace,
    pub(super) measurement: Measurement,
}

/// Evidence that the cluster was healthy during the run.
#[derive(Clone, Copy)]
pub(super) struct ClusterHealth {
    /// Log entries applied per node.
    pub(super) entries: u64,
    /// Raft terms started during the run; 0 if no leader changed.
    pub(super) new_terms: u64,
    /// Events that reached the endpoint of `--webhook`, including those of the test data.
    pub(super) webhook_events: Option<u64>,
}

impl Point {
    /// Formats the pace: `64` for calls in flight, `500/s` for an open loop.
    pub(super) fn pace(&self) -> String {
        match (&self.pace, self.operation) {
            (_, Operation::Watch | Operation::Revocation) => "-".to_owned(),
            (Pace::Closed(in_flight), _) => in_flight.to_string(),
            (Pace::Open(schedule), _) => format!("{:.0}/s", schedule.per_second()),
        }
    }

    pub(super) fn summary(&self) -> String {
        let stats = &self.measurement.stats;
        format!(
            "{} at {}: {:.0} per second, p50 {:.1} ms, p99 {:.1} ms, {} errors",
            self.operation,
            self.pace(),
            stats.per_second(),
            stats.quantile_ms(0.5),
            stats.quantile_ms(0.99),
            stats.failed()
        )
    }

    fn rows(&self) -> Vec<Vec<String>> {
        let Measurement { stats, cpu } = &self.measurement;
        let mut rows = vec![row(&self.operation.to_string(), &self.pace(), stats)];
        let cores = format!("{:.2} + {:.2}", cpu.server_cores(), cpu.generator_cores());
        let us = format!("{:.1} + {:.1}", self.measurement.server_us(), self.measurement.generator_us());
        rows[0].extend([cores, us]);
        for (kind, histogram) in &stats.kinds {
            rows.push(row(&format!("  {kind}"), "", &stats.of_kind(histogram)));
        }
        rows
    }

    fn to_json(&self) -> Value {
        let Measurement { stats, cpu } = &self.measurement;
        let mut value = stats.to_json();
        value["name"] = json!(self.operation.to_string());
        match &self.pace {
            _ if matches!(self.operation, Operation::Watch | Operation::Revocation) => {}
            Pace::Closed(in_flight) => value["in_flight"] = json!(in_flight),
            Pace::Open(schedule) => value["asked_per_second"] = json!(schedule.per_second()),
        }
        value["cpu"] = json!({
            "wall_s": cpu.wall.as_secs_f64(),
            "servers_s": cpu.servers_s,
            "servers_deferred_s": cpu.deferred_s,
            "generator_s": cpu.generator_s,
            "server_us": self.measurement.server_us(),
            "generator_us": self.measurement.generator_us(),
        });
        let kinds =
            stats.kinds.iter().map(|(kind, histogram)| ((*kind).to_owned(), stats.of_kind(histogram).to_json()));
        value["kinds"] = Value::Object(kinds.collect());
        value
    }
}

fn row(name: &str, pace: &str, stats: &CallStats) -> Vec<String> {
    let mut row = vec![
        name.to_owned(),
        pace.to_owned(),
        format!("{:.0}", stats.per_second()),
        stats.succeeded().to_string(),
        stats.failed().to_string(),
    ];
    row.extend(QUANTILES.iter().map(|(_, quantile)| format!("{:.1}", stats.quantile_ms(*quantile))));
    row
}

pub(super) fn print(args: &Args, points: &[Point], health: ClusterHealth) {
    let mut header = vec!["", "at", "per second", "answered", "errors"];
    let names: Vec<_> = QUANTILES.iter().map(|(name, _)| format!("{name} ms")).collect();
    header.extend(names.iter().map(String::as_str));
    header.extend(["cores", "CPU µs each"]);
    let mut grid = table(&header);
    for row in points.iter().flat_map(Point::rows) {
        grid.add_row(row);
    }
    for column in grid.column_iter_mut().skip(1) {
        column.set_cell_alignment(comfy_table::CellAlignment::Right);
    }
    println!("{grid}");
    let Mix { validate, link, list } = args.mix;
    println!(
        "at: calls in flight, or open-loop calls per second, over {} connections; the first tenth is warm-up;\n\
         \x20   an open loop runs until its last reply, and its latencies are measured from the scheduled starts\n\
         cores: CPU use of the three nodes + the single-threaded load generator\n\
         mixed: {validate} % validate (linearizable), {link} % link, {list} % list sessions; Zipf exponent {}\n\
         watch: time until all {} watches on an account report a link or unlink; {} accounts concurrently\n\
         all replicas applied all entries: {} per node; elections and leadership transfers during the run: {}",
        args.local.connections as usize * REGIONS.len(),
        args.zipf,
        args.watchers,
        args.watched,
        health.entries,
        health.new_terms,
    );
    if let Some(events) = health.webhook_events {
        println!("the webhook endpoint received {events} events; the nodes' CPU µs include their delivery");
    }
    if !args.node_defaults {
        println!("admission control was off; --node-defaults measures the settings of a deployment");
    }
    for point in points {
        for (error, count) in &point.measurement.stats.errors {
            println!("{} at {}: {count} × {error}", point.operation, point.pace());
        }
    }
}

pub(super) fn to_json(args: &Args, points: &[Point], health: ClusterHealth) -> Value {
    json!({
        "nodes": REGIONS.len(),
        "connections_per_node": args.local.connections,
        "shards_per_region": args.shards,
        "homes": args.homes,
        "node_defaults": args.node_defaults,
        "zipf": args.zipf,
        "mix_percent": { "validate": args.mix.validate, "link": args.mix.link, "list": args.mix.list },
        "watchers": args.watchers,
        "watched_accounts": args.watched,
        "operations": points.iter().map(Point::to_json).collect::<Vec<_>>(),
        "entries_applied_by_every_replica": health.entries,
        "terms_begun": health.new_terms,
        "webhook_events": health.webhook_events,
    })
}
