//! The results of `kindred bench overload`, as a table or JSON.

use std::collections::BTreeMap;
use std::fmt;

use kindred_process::output::{self, Output, table};
use serde::Serialize;
use serde_json::json;

use super::probe::Validations;
use super::users::Tally;
use super::{Args, Mode};
use crate::loadgen::affinity::CpuSplit;
use crate::loadgen::cpu::CpuUsage;

#[derive(Serialize)]
pub(super) struct Run {
    pub(super) admission: Mode,
    /// Pairings per second in a closed loop. It falls as the store fills.
    pub(super) capacity_before: f64,
    pub(super) capacity_after: f64,
    pub(super) idle: Phase,
    pub(super) calm: Phase,
    pub(super) storm: Phase,
    pub(super) after: Phase,
    pub(super) elections: u64,
    pub(super) fairness: Fairness,
}

#[derive(Serialize)]
pub(super) struct Phase {
    offered_per_second: f64,
    attempts_per_second: f64,
    links_per_second: f64,
    admitted: u64,
    finished_within_30_s: u64,
    pairing_errors: BTreeMap<String, u64>,
    validation_p50_ms: f64,
    validation_p99_ms: f64,
    validation_errors: u64,
    probe_delay_p99_ms: f64,
    server_cores: f64,
    generator_cores: f64,
}

impl Phase {
    pub(super) fn new(tally: Tally, validations: &Validations, cpu: CpuUsage) -> Self {
        let per_second = |count: u64| count as f64 / tally.duration.as_secs_f64();
        Self {
            offered_per_second: per_second(tally.offered),
            attempts_per_second: per_second(tally.attempts),
            links_per_second: per_second(tally.linked),
            admitted: tally.admitted,
            finished_within_30_s: tally.finished,
            pairing_errors: tally.errors,
            validation_p50_ms: validations.latency.quantile_ms(0.5),
            validation_p99_ms: validations.latency.quantile_ms(0.99),
            validation_errors: validations.latency.failed(),
            probe_delay_p99_ms: validations.send_delay.quantile_ms(0.99),
            server_cores: cpu.server_cores(),
            generator_cores: cpu.generator_cores(),
        }
    }
}

impl fmt::Display for Phase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{:.0} users/s, {:.0} attempts/s, {:.0} links/s; validation p99 {:.1} ms; cores: servers {:.2}, generator \
             {:.2}",
            self.offered_per_second,
            self.attempts_per_second,
            self.links_per_second,
            self.validation_p99_ms,
            self.server_cores,
            self.generator_cores
        )?;
        self.pairing_errors.iter().try_for_each(|(error, count)| write!(f, "; {count} × {error}"))
    }
}

/// The percentage of the well-behaved versions' users who link at their first attempt.
#[derive(Serialize)]
pub(super) struct Fairness {
    success_percent_calm: f64,
    success_percent_with_faulty_version: f64,
}

impl Fairness {
    pub(super) fn new(calm: &Tally, with_faulty_version: &Tally) -> Self {
        let success = |tally: &Tally| percent(tally.finished, tally.offered);
        Self { success_percent_calm: success(calm), success_percent_with_faulty_version: success(with_faulty_version) }
    }
}

fn percent(part: u64, whole: u64) -> f64 {
    100.0 * part as f64 / whole.max(1) as f64
}

impl Run {
    /// Each row's label and value.
    fn rows(&self) -> [(&'static str, String); 13] {
        let Self { idle, calm, storm, after, fairness, .. } = self;
        let capacity = self.capacity_before.midpoint(self.capacity_after);
        let p99 = |phase: &Phase| {
            format!("{:.1} ms, {:.2} × calm", phase.validation_p99_ms, phase.validation_p99_ms / calm.validation_p99_ms)
        };
        let links = storm.links_per_second;
        let offered = storm.offered_per_second;
        let alone = fairness.success_percent_calm;
        let disturbed = fairness.success_percent_with_faulty_version;
        [
            ("capacity before and after, per s", format!("{:.0}, {:.0}", self.capacity_before, self.capacity_after)),
            ("storm: new users per s", format!("{offered:.0}, {:.1} × capacity", offered / capacity)),
            ("storm: attempts per s", format!("{:.0}", storm.attempts_per_second)),
            ("storm: links per s", format!("{links:.0}, {:.0}%", 100.0 * links / capacity)),
            ("storm: finished in 30 s", format!("{:.1}%", percent(storm.finished_within_30_s, storm.admitted))),
            (
                "idle and calm: validation p99",
                format!("{:.1}, {:.1} ms", idle.validation_p99_ms, calm.validation_p99_ms),
            ),
            ("storm: validation p99", p99(storm)),
            ("storm: failed validations", storm.validation_errors.to_string()),
            ("storm: the probe's own delay, p99", format!("{:.1} ms", storm.probe_delay_p99_ms)),
            ("storm: cores of nodes, generator", format!("{:.2}, {:.2}", storm.server_cores, storm.generator_cores)),
            ("after recovery: validation p99", p99(after)),
            ("elections", self.elections.to_string()),
            ("success beside a faulty version", format!("{disturbed:.1}%, from {alone:.1}%")),
        ]
    }
}

pub(super) fn print(args: &Args, cpus: &CpuSplit, runs: &[Run]) -> anyhow::Result<()> {
    if args.output == Output::Json {
        return output::json(&json!({ "cluster_processors": cpus.cluster_processors(), "runs": runs }));
    }
    let name = |run: &Run| if run.admission == Mode::On { "admission on" } else { "admission off" };
    let mut grid = table(&[""].into_iter().chain(runs.iter().map(name)).collect::<Vec<_>>());
    let columns: Vec<_> = runs.iter().map(Run::rows).collect();
    for (row, (label, _)) in columns.first().into_iter().flatten().enumerate() {
        grid.add_row([*label].into_iter().chain(columns.iter().map(|column| column[row].1.as_str())));
    }
    println!("{grid}");
    println!("three nodes on one processor; capacity is the mean of the two measurements");
    Ok(())
}
