//! The rows of the comparison: what each measures, its target, and whether a run meets it.

use kindred_cli::output::thousands;
use serde_json::{Value, json};

use super::plan::{COALESCED_IN_FLIGHT, IN_FLIGHT};
pub(super) use crate::page::number;

use super::report::Report;
use super::results::{Point, Summary, System, Workload, ratio};

/// A figure that can be read from a report for each system.
#[derive(Clone, Copy, Debug)]
pub(super) enum Measure {
    Rate(Workload),
    LinkP99,
    PairingCpu,
    /// CPU per pairing on the large store ÷ on the small one, over all rounds so that compactions count.
    Growth,
    /// CPU per link with many sessions ÷ with few.
    Sessions,
    WriteGap,
    /// In KB of 1,000 bytes.
    Disk,
}

pub(super) struct Figure {
    pub(super) value: f64,
    /// The value with its unit.
    pub(super) text: String,
    /// The CPU time per operation of the servers + the load generator, or another detail. May be empty.
    pub(super) detail: String,
}

impl Measure {
    /// Fails if the system was not measured or its measurement was rejected.
    pub(super) fn figure(self, report: &Report, system: System) -> Result<Figure, String> {
        let summary = |workload: Workload| {
            let in_flight = if workload == Workload::LinkStream { COALESCED_IN_FLIGHT } else { IN_FLIGHT };
            report.results.summary(Point { workload: workload.on(system), in_flight, system })
        };
        let cpu = |summary: Summary| format!("{} + {} µs", number(summary.server_us), number(summary.generator_us));
        let with_unit = |value, unit: &str, detail| Figure { value, text: number(value) + unit, detail };
        let quotient = |(over, under): (f64, f64), generator_us: f64| {
            let value = ratio(over, under).ok_or("no CPU time was measured")?;
            let text = format!("{} ÷ {} µs", number(over), number(under));
            Ok(Figure { value, text, detail: format!("+ {} µs", number(generator_us)) })
        };
        match self {
            Self::Rate(workload) => summary(workload).map(|s| with_unit(s.per_second, "/s", cpu(s))),
            Self::LinkP99 => summary(Workload::Link).map(|s| with_unit(s.p99_ms, " ms", cpu(s))),
            Self::PairingCpu => summary(Workload::Pairing).map(|s| {
                with_unit(s.server_us, " µs", format!("+ {} µs, {}/s", number(s.generator_us), number(s.per_second)))
            }),
            Self::Growth => {
                let (large, small) = (summary(Workload::PairingLargeStore)?, summary(Workload::PairingSmallStore)?);
                quotient((large.server_us_mean, small.server_us_mean), large.generator_us)
            }
            Self::Sessions => {
                let (many, few) = (summary(Workload::LinkManySessions)?, summary(Workload::LinkFewSessions)?);
                quotient((many.server_us, few.server_us), many.generator_us)
            }
            Self::WriteGap => {
                let (median, longest) = report.gaps_ms.summary(system)?;
                Ok(with_unit(median, " ms", format!("at most {} ms", number(longest))))
            }
            Self::Disk => {
                let bytes = report.disk_bytes_per_account.get(&system).ok_or(super::results::NOT_MEASURED)?;
                Ok(with_unit(bytes / 1000.0, " KB", String::new()))
            }
        }
    }
}

#[derive(Clone, Copy, Debug)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
    /// Kindred's figure is at least that of this system.
    NotBehind(System),
}

struct Row {
    name: String,
    measure: Measure,
    /// The system whose figure divides Kindred's. `None` if the bounds apply to the figure itself.
    divisor: Option<System>,
    required: &'static [Bound],
    aim: &'static [Bound],
}

fn rows(report: &Report) -> Vec<Row> {
    use Bound::{AtLeast, AtMost, NotBehind};
    use Measure::{Disk, Growth, LinkP99, PairingCpu, Rate, Sessions, WriteGap};
    use System::{Baseline, Etcd, Postgres};
    use Workload::{Link, LinkStream, LinkTls, PairingTls, Read, ReadStream};
    let row = |name: &str, measure, divisor, required: &'static [Bound], aim: &'static [Bound]| Row {
        name: name.to_owned(),
        measure,
        divisor,
        required,
        aim,
    };
    let (etcd, baseline) = (Some(Etcd), Some(Baseline));
    let (large, small) = (thousands(report.sizes.large_store), thousands(report.sizes.store));
    let growth = format!("CPU per pairing after {large} ÷ after {small}");
    vec![
        row("link ÷ etcd, 64 in flight", Rate(Link), etcd, &[AtLeast(2.0)], &[AtLeast(2.6), NotBehind(Postgres)]),
        row("coalesced link ÷ etcd, 256 in flight", Rate(LinkStream), etcd, &[AtLeast(2.5)], &[AtLeast(3.3)]),
        row("link p99 ÷ etcd's", LinkP99, etcd, &[AtMost(0.5)], &[AtMost(0.35)]),
        row("unary linearizable validate ÷ etcd read", Rate(Read), etcd, &[AtLeast(2.3)], &[NotBehind(Postgres)]),
        row("streamed validate ÷ etcd read", Rate(ReadStream), etcd, &[NotBehind(Baseline)], &[]),
        row("server CPU per whole pairing ÷ the baseline's", PairingCpu, baseline, &[AtMost(0.55)], &[AtMost(0.4)]),
        row(&growth, Growth, None, &[AtMost(1.2)], &[AtMost(1.0)]),
        row("CPU per link, account with 64 sessions ÷ with 4", Sessions, None, &[AtMost(1.8)], &[AtMost(1.3)]),
        row("write gap after SIGKILL of the leader ÷ etcd's", WriteGap, etcd, &[AtMost(0.5)], &[AtMost(0.25)]),
        row("disk per imported account and node, KB", Disk, None, &[AtMost(1.0)], &[AtMost(0.7)]),
        row("link with mutual TLS and P-256 ÷ the baseline's", Rate(LinkTls), baseline, &[], &[]),
        row("whole pairing with mutual TLS and P-256 ÷ the baseline's", Rate(PairingTls), baseline, &[], &[]),
    ]
}

/// A bound as text, and whether Kindred meets it or why that is unknown.
pub(super) struct Verdict {
    pub(super) bound: String,
    pub(super) is_met: Result<bool, String>,
}

impl Verdict {
    pub(super) fn label(&self) -> &str {
        match &self.is_met {
            Ok(true) => "PASS",
            Ok(false) => "MISS",
            Err(reason) => reason,
        }
    }
}

pub(super) struct Outcome {
    pub(super) name: String,
    pub(super) measure: Measure,
    /// The row's ratio for Kindred, and the same ratio for the baseline.
    pub(super) ratio: Option<f64>,
    pub(super) baseline_ratio: Option<f64>,
    pub(super) required: Option<Verdict>,
    pub(super) aim: Option<Verdict>,
}

impl Outcome {
    /// `None` for a row without a target.
    pub(super) fn to_json(&self) -> Option<Value> {
        let (required, aim) = (self.required.as_ref()?, self.aim.as_ref());
        Some(json!({
            "what": self.name, "ratio": self.ratio, "baseline_ratio": self.baseline_ratio,
            "target": required.bound, "verdict": required.label(),
            "aim": aim.map(|aim| &aim.bound), "aim_verdict": aim.map(Verdict::label),
        }))
    }
}

pub(super) fn evaluate(report: &Report) -> Vec<Outcome> {
    let outcome = |row: Row| Outcome {
        ratio: row.ratio(report, System::Kindred).ok(),
        baseline_ratio: row.ratio(report, System::Baseline).ok(),
        required: row.verdict(report, row.required),
        aim: row.verdict(report, row.aim),
        measure: row.measure,
        name: row.name,
    };
    rows(report).into_iter().map(outcome).collect()
}

impl Row {
    fn value(&self, report: &Report, system: System) -> Result<f64, String> {
        let figure = self.measure.figure(report, system);
        figure.map(|figure| figure.value).map_err(|reason| format!("{}: {reason}", system.name()))
    }

    fn ratio(&self, report: &Report, system: System) -> Result<f64, String> {
        let value = self.value(report, system)?;
        let divisor = self.divisor.map_or(Ok(1.0), |divisor| self.value(report, divisor))?;
        ratio(value, divisor).ok_or_else(|| "the divisor is zero".to_owned())
    }

    fn verdict(&self, report: &Report, bounds: &[Bound]) -> Option<Verdict> {
        let text = |bound: &Bound| match bound {
            Bound::AtLeast(least) => format!("≥ {least:.2}"),
            Bound::AtMost(most) => format!("≤ {most:.2}"),
            Bound::NotBehind(system) => format!("≥ {}", system.name()),
        };
        let meets = |bound: &Bound| -> Result<bool, String> {
            Ok(match *bound {
                Bound::AtLeast(least) => self.ratio(report, System::Kindred)? >= least,
                Bound::AtMost(most) => self.ratio(report, System::Kindred)? <= most,
                Bound::NotBehind(other) => self.value(report, System::Kindred)? >= self.value(report, other)?,
            })
        };
        let is_met = bounds.iter().map(meets).find(|met| *met != Ok(true)).unwrap_or(Ok(true));
        (!bounds.is_empty()).then(|| Verdict { bound: bounds.iter().map(text).collect::<Vec<_>>().join(", "), is_met })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::results::Sample;
    use crate::compare::results::tests::sample;

    fn add(report: &mut Report, workload: Workload, system: System, sample: Sample) {
        report.results.add(Point { workload, in_flight: IN_FLIGHT, system }, sample);
    }

    /// The ratio, and the labels of the required bound and the aim.
    fn check(report: &Report, row: usize) -> (Option<f64>, String) {
        let outcome = evaluate(report).swap_remove(row);
        let labels: Vec<_> = outcome.required.iter().chain(&outcome.aim).map(Verdict::label).collect();
        (outcome.ratio, labels.join(", "))
    }

    #[test]
    fn target_passes_at_its_bound_and_misses_beyond() {
        let mut report = Report::default();
        add(&mut report, Workload::Link, System::Kindred, sample(4_000.0, 51.0));
        add(&mut report, Workload::Link, System::Etcd, sample(2_000.0, 100.0));
        assert_eq!(check(&report, 0), (Some(2.0), "PASS, MISS".into()));
        assert_eq!(check(&report, 2), (Some(0.51), "MISS, MISS".into()), "a latency target is an upper bound");
        add(&mut report, Workload::Link, System::Kindred, sample(8_000.0, 1.0));
        assert_eq!(check(&report, 0), (Some(3.0), "PASS, PostgreSQL: not measured".into()));
        add(&mut report, Workload::Link, System::Postgres, sample(6_001.0, 1.0));
        assert_eq!(check(&report, 0).1, "PASS, MISS", "the aim has two conditions");
    }

    #[test]
    fn streamed_validation_must_match_the_baseline() {
        let mut report = Report::default();
        add(&mut report, Workload::ReadStream, System::Kindred, sample(990_000.0, 1.0));
        add(&mut report, Workload::Read, System::Etcd, sample(10_000.0, 1.0));
        assert_eq!(check(&report, 4), (Some(99.0), "Baseline: not measured".into()));
        add(&mut report, Workload::ReadStream, System::Baseline, sample(1_000_000.0, 1.0));
        assert_eq!(check(&report, 4).1, "MISS");
    }

    #[test]
    fn growth_counts_a_compaction_in_one_round() {
        let mut report = Report::default();
        for (small, large) in [(500.0, 500.0), (500.0, 1_250.0), (500.0, 500.0)] {
            for (workload, server_us) in [(Workload::PairingSmallStore, small), (Workload::PairingLargeStore, large)] {
                add(&mut report, workload, System::Kindred, Sample { server_us, ..Sample::default() });
            }
        }
        assert_eq!(check(&report, 6), (Some(1.5), "MISS, MISS".into()));
    }

    #[test]
    fn rejected_or_missing_measurements_give_no_verdict() {
        let mut report = Report::default();
        let required: Vec<_> = evaluate(&report).into_iter().filter_map(|outcome| outcome.required).collect();
        assert!(required.len() == 10 && required.iter().all(|verdict| verdict.is_met.is_err()));
        add(&mut report, Workload::Read, System::Kindred, sample(90_000.0, 1.0));
        let dead = Sample { rejected: Some("e2 has exited".to_owned()), ..sample(1.0, 1.0) };
        add(&mut report, Workload::Read, System::Etcd, dead);
        assert_eq!(check(&report, 3), (None, "etcd: e2 has exited, PostgreSQL: not measured".into()));
    }
}
