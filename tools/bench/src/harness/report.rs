//! The figures of each round, their medians and their ratios, as Markdown tables or JSON.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use comfy_table::presets::ASCII_MARKDOWN;
use kindred_process::output::{lines, table, thousands};
use serde_json::{Map, Value, json};

use super::load::Latencies;
use super::meter::Cost;
use super::print_status;
use super::rounds::System;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Figure {
    /// The name in the JSON output.
    key: &'static str,
    /// The name in the table.
    label: &'static str,
    unit: Unit,
}

impl Figure {
    pub(crate) const fn new(key: &'static str, label: &'static str, unit: Unit) -> Self {
        Self { key, label, unit }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Unit {
    Micros,
    Millis,
    Seconds,
    PerSecond,
    Kib,
    Mib,
    Gib,
    Plain,
    /// A fraction, which the table shows as a percentage.
    Share,
    /// Events that disturb a measurement. They are added up, because a median would hide those of one round, and the
    /// table shows them only if there are any.
    Disturbances,
}

impl Unit {
    fn format(self, value: f64) -> String {
        let (value, suffix) = match self {
            Self::Micros if value >= 1e3 => (value / 1e3, " ms"),
            Self::Micros => (value, " µs"),
            Self::Millis => (value, " ms"),
            Self::Seconds => (value, " s"),
            Self::PerSecond => (value, "/s"),
            Self::Kib => (value, " KiB"),
            Self::Mib => (value, " MiB"),
            Self::Gib => (value, " GiB"),
            Self::Plain => (value, ""),
            Self::Share => (100.0 * value, "%"),
            Self::Disturbances => return value.to_string(),
        };
        match value {
            ..10.0 => format!("{value:.2}{suffix}"),
            ..100.0 => format!("{value:.1}{suffix}"),
            _ => format!("{}{suffix}", thousands(value.round() as u64)),
        }
    }
}

/// What a value is limited to. Each part is a column of the table, and a suffix of the JSON key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    Gateway,
    Nodes,
    ClusterOf(u16),
    Whole,
}

impl Part {
    fn key(self, figure: Figure) -> String {
        match self {
            Self::Gateway => format!("{}_gateway", figure.key),
            Self::Nodes => format!("{}_nodes", figure.key),
            Self::ClusterOf(nodes) => format!("{}_on_{nodes}_nodes", figure.key),
            Self::Whole => figure.key.to_owned(),
        }
    }

    fn heading(self) -> String {
        match self {
            Self::Gateway => "Gateway".to_owned(),
            Self::Nodes => "All nodes".to_owned(),
            Self::ClusterOf(nodes) => format!("{nodes} nodes"),
            Self::Whole => "Sum".to_owned(),
        }
    }
}

/// How often each thing happened.
#[derive(Debug, Default, serde::Serialize)]
pub(crate) struct Counts(BTreeMap<String, u64>);

impl Counts {
    pub(crate) fn add(&mut self, name: String) {
        *self.0.entry(name).or_default() += 1;
    }

    fn add_all(&mut self, phase: &str, other: Self) {
        for (name, count) in other.0 {
            *self.0.entry(format!("{phase}: {name}")).or_default() += count;
        }
    }
}

/// What went wrong for devices.
pub(crate) struct Incidents {
    /// Failed attempts that the device repeated.
    pub(crate) retries: Counts,
    pub(crate) failures: Counts,
}

/// One system's results in one round.
#[derive(Default)]
pub(crate) struct Round {
    /// In the order of the table.
    values: Vec<(Figure, Part, f64)>,
    retries: Counts,
    failures: Counts,
}

impl Round {
    pub(crate) fn record(&mut self, figure: Figure, value: f64) {
        self.values.push((figure, Part::Whole, value));
    }

    pub(crate) fn record_cost(&mut self, figure: Figure, cost: Cost) {
        self.values.push((figure, Part::Gateway, cost.gateway));
        self.values.push((figure, Part::Nodes, cost.nodes));
        self.record(figure, cost.total());
    }

    /// Records nothing if there is no latency.
    pub(crate) fn record_quantile(&mut self, figure: Figure, latencies: &Latencies, quantile: f64) {
        if let Some(latency) = latencies.quantile(quantile) {
            self.record(figure, latency.as_secs_f64() * if figure.unit == Unit::Seconds { 1.0 } else { 1e3 });
        }
    }

    /// Takes over the figures that were measured on a cluster with this many nodes.
    pub(crate) fn record_cluster(&mut self, nodes: u16, measured: Self) {
        let values = measured.values.into_iter().map(|(figure, _, value)| (figure, Part::ClusterOf(nodes), value));
        self.values.extend(values);
    }

    pub(crate) fn count(&mut self, phase: &str, incidents: Incidents) {
        self.retries.add_all(phase, incidents.retries);
        self.failures.add_all(phase, incidents.failures);
    }

    pub(super) fn fail(&mut self, cause: String) {
        print_status(&format!("FAILED: {cause}"));
        self.failures.add(cause);
    }
}

pub(super) struct Report {
    facts: Vec<(&'static str, String)>,
    rounds: BTreeMap<System, Vec<Round>>,
}

impl Report {
    pub(super) fn new(facts: Vec<(&'static str, String)>) -> Self {
        Self { facts, rounds: BTreeMap::new() }
    }

    pub(super) fn add(&mut self, system: System, round: Round) {
        self.rounds.entry(system).or_default().push(round);
    }

    pub(super) fn failures(&self) -> u64 {
        self.rounds.values().flatten().flat_map(|round| round.failures.0.values()).sum()
    }

    /// Every recorded figure with its parts, in the order of their first appearance.
    fn figures(&self) -> Vec<(Figure, BTreeSet<Part>)> {
        let mut figures = Vec::<(Figure, BTreeSet<Part>)>::new();
        for (figure, part, _) in self.rounds.values().flatten().flat_map(|round| &round.values) {
            match figures.iter_mut().find(|(known, _)| known == figure) {
                Some((_, parts)) => _ = parts.insert(*part),
                None => figures.push((*figure, [*part].into())),
            }
        }
        figures
    }

    fn median(&self, system: System, figure: Figure, part: Part) -> Option<f64> {
        let recorded = self.rounds.get(&system)?.iter().flat_map(|round| &round.values);
        let mut values: Vec<_> = recorded.filter(|it| (it.0, it.1) == (figure, part)).map(|it| it.2).collect();
        values.sort_by(f64::total_cmp);
        let median = values.get(values.len() / 2)?.midpoint(values[(values.len() - 1) / 2]);
        Some(if figure.unit == Unit::Disturbances { values.iter().sum() } else { median })
    }

    /// Kindred's median divided by that of `other`, if that is above zero.
    fn ratio(&self, other: System, figure: Figure, part: Part) -> Option<f64> {
        let divisor = self.median(other, figure, part).filter(|divisor| *divisor > 0.0)?;
        Some(self.median(System::Kindred, figure, part)? / divisor)
    }

    pub(super) fn to_json(&self) -> Value {
        let figures = self.figures();
        let by_key = |value: &dyn Fn(Figure, Part) -> Option<f64>| -> Value {
            let all = figures.iter().flat_map(|(figure, parts)| parts.iter().map(|part| (*figure, *part)));
            all.filter_map(|(figure, part)| Some((part.key(figure), value(figure, part)?))).collect()
        };
        let mut systems = Map::new();
        let mut ratios = Map::new();
        for (system, rounds) in &self.rounds {
            let medians = by_key(&|figure, part| self.median(*system, figure, part));
            let rounds: Vec<_> = rounds.iter().map(round_json).collect();
            systems.insert(system.name().to_owned(), json!({ "medians": medians, "rounds": rounds }));
            if *system != System::Kindred {
                ratios.insert(system.name().to_owned(), by_key(&|figure, part| self.ratio(*system, figure, part)));
            }
        }
        let facts: Value = self.facts.iter().cloned().collect();
        json!({ "facts": facts, "systems": systems, "kindred_divided_by": ratios, "failures": self.failures() })
    }

    /// A table of figures that have the same parts.
    fn table(&self, figures: &[Figure], parts: &BTreeSet<Part>) -> String {
        let has_baseline = self.rounds.contains_key(&System::Baseline);
        let mut header = vec!["Measure".to_owned()];
        for part in parts {
            let names = self.rounds.keys().map(|system| system.name()).chain(has_baseline.then_some("Ratio"));
            header.extend(names.map(|name| match (self.rounds.len(), part) {
                (_, Part::Whole) if parts.len() == 1 => format!(">{name}"),
                (1, _) => format!(">{}", part.heading()),
                _ => format!(">{}, {name}", part.heading()),
            }));
        }
        let mut grid = table(&header.iter().map(String::as_str).collect::<Vec<_>>());
        grid.load_preset(ASCII_MARKDOWN);
        for figure in figures {
            let mut row = vec![figure.label.to_owned()];
            for part in parts {
                for system in self.rounds.keys() {
                    row.push(cell(self.median(*system, *figure, *part), figure.unit));
                }
                row.extend(has_baseline.then(|| cell(self.ratio(System::Baseline, *figure, *part), Unit::Plain)));
            }
            grid.add_row(row);
        }
        lines(&grid)
    }

    fn is_shown(&self, figure: Figure) -> bool {
        let mut values = self.rounds.values().flatten().flat_map(|round| &round.values);
        figure.unit != Unit::Disturbances || values.any(|(recorded, _, value)| *recorded == figure && *value > 0.0)
    }
}

fn cell(value: Option<f64>, unit: Unit) -> String {
    value.map(|value| unit.format(value)).unwrap_or_default()
}

fn round_json(round: &Round) -> Value {
    let figures: Value = round.values.iter().map(|(figure, part, value)| (part.key(*figure), *value)).collect();
    json!({ "figures": figures, "retries": round.retries, "failures": round.failures })
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut tables = BTreeMap::<_, Vec<_>>::new();
        for (figure, parts) in self.figures().into_iter().filter(|(figure, _)| self.is_shown(*figure)) {
            tables.entry(parts).or_default().push(figure);
        }
        for (parts, figures) in &tables {
            writeln!(f, "{}", self.table(figures, parts))?;
        }
        for (name, fact) in &self.facts {
            writeln!(f, "- {name}: {fact}")?;
        }
        for (system, rounds) in &self.rounds {
            for (number, round) in (1..).zip(rounds) {
                for (kind, counts) in [("retried", &round.retries), ("FAILED", &round.failures)] {
                    for (name, count) in &counts.0 {
                        writeln!(f, "- {}, round {number}, {kind} {count} × {name}", system.name())?;
                    }
                }
            }
        }
        writeln!(f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CPU: Figure = Figure::new("cpu_us", "CPU", Unit::Micros);
    const RATE: Figure = Figure::new("per_s", "Rate", Unit::PerSecond);
    const ELECTIONS: Figure = Figure::new("elections", "Elections", Unit::Disturbances);

    /// Each value has a round of its own.
    fn report(values: &[(System, Figure, f64)]) -> Report {
        let mut report = Report::new(Vec::new());
        for (system, figure, value) in values {
            let mut round = Round::default();
            round.record(*figure, *value);
            report.add(*system, round);
        }
        report
    }

    fn rows(report: &Report) -> Vec<String> {
        let text = report.to_string();
        let rows = text.lines().filter(|line| line.starts_with("| "));
        rows.map(|row| row.split_whitespace().collect::<Vec<_>>().join(" ")).collect()
    }

    #[test]
    fn ratios_divide_medians_and_skip_what_a_system_lacks() {
        use System::{Baseline, Kindred};
        let report = report(&[
            (Kindred, RATE, 900.0),
            (Kindred, RATE, 9_000.0),
            (Kindred, RATE, 3_000.0),
            (Kindred, CPU, 2_500.0),
            (Baseline, RATE, 1_000.0),
            (Baseline, RATE, 3_000.0),
        ]);
        assert_eq!(report.to_json()["kindred_divided_by"], json!({ "Baseline": { "per_s": 1.5 } }));
        let expected = [
            "| Measure | Kindred | Baseline | Ratio |",
            "| Rate | 3,000/s | 2,000/s | 1.50 |",
            "| CPU | 2.50 ms | | |",
        ];
        assert_eq!(rows(&report), expected);
    }

    #[test]
    fn a_cost_has_a_column_and_a_key_for_each_part() {
        let mut report = report(&[]);
        let mut round = Round::default();
        round.record_cost(CPU, Cost { nodes: 30.0, gateway: 4.0 });
        report.add(System::Kindred, round);
        let medians = json!({ "cpu_us_gateway": 4.0, "cpu_us_nodes": 30.0, "cpu_us": 34.0 });
        assert_eq!(report.to_json()["systems"]["Kindred"]["medians"], medians);
        assert_eq!(rows(&report), ["| Measure | Gateway | All nodes | Sum |", "| CPU | 4.00 µs | 30.0 µs | 34.0 µs |"]);
    }

    #[test]
    fn a_disturbance_is_shown_even_if_only_one_round_had_it() {
        let elections = |counts: [f64; 3]| rows(&report(&counts.map(|count| (System::Kindred, ELECTIONS, count))));
        assert_eq!(elections([0.0, 1.0, 0.0]), ["| Measure | Kindred |", "| Elections | 1 |"]);
        assert!(elections([0.0; 3]).is_empty());
    }
}
