//! The `targets` list of the JSON output, which scripts may read: ratios, and whether each is within a fixed bound.
//! Its names and bounds must not change. The table and the page do not show it.

use kindred_process::output::thousands;
use serde_json::{Value, json};

use super::measures::Measure;
use super::report::Report;
use super::results::{System, Workload, ratio};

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
    use Workload::{Link, LinkStream, Read, ReadStream};
    let row = |name: &str, measure, divisor, required: &'static [Bound], aim: &'static [Bound]| Row {
        name: name.to_owned(),
        measure,
        divisor,
        required,
        aim,
    };
    let etcd = Some(Etcd);
    let baseline = Some(Baseline);
    let large = thousands(report.sizes.large_store);
    let small = thousands(report.sizes.store);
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
    ]
}

pub(super) fn to_json(report: &Report) -> Vec<Value> {
    let entry = |row: Row| {
        let (target, verdict) = row.verdict(report, row.required).unzip();
        let (aim, aim_verdict) = row.verdict(report, row.aim).unzip();
        json!({
            "what": row.name,
            "ratio": row.ratio(report, System::Kindred).ok(),
            "baseline_ratio": row.ratio(report, System::Baseline).ok(),
            "target": target, "verdict": verdict, "aim": aim, "aim_verdict": aim_verdict,
        })
    };
    rows(report).into_iter().map(entry).collect()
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

    /// The bounds as text, and whether Kindred meets them or why that is unknown. `None` without bounds.
    fn verdict(&self, report: &Report, bounds: &[Bound]) -> Option<(String, String)> {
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
        let verdict = match bounds.iter().map(meets).find(|met| *met != Ok(true)) {
            None => "PASS".to_owned(),
            Some(Ok(_)) => "MISS".to_owned(),
            Some(Err(reason)) => reason,
        };
        (!bounds.is_empty()).then(|| (bounds.iter().map(text).collect::<Vec<_>>().join(", "), verdict))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::plan::IN_FLIGHT;
    use crate::compare::results::tests::sample;
    use crate::compare::results::{Point, Sample};

    fn add(report: &mut Report, workload: Workload, system: System, sample: Sample) {
        report.results.add(Point { workload, in_flight: IN_FLIGHT, system }, sample);
    }

    /// The ratio, and the labels of the required bound and the aim.
    fn check(report: &Report, row: usize) -> (Option<f64>, String) {
        let entry = to_json(report).swap_remove(row);
        let labels: Vec<_> = ["verdict", "aim_verdict"].iter().filter_map(|key| entry[key].as_str()).collect();
        (entry["ratio"].as_f64(), labels.join(", "))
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
        let entries = to_json(&report);
        assert_eq!(entries.len(), 10);
        assert!(entries.iter().all(|entry| entry["verdict"] == "Kindred: not measured"), "{entries:?}");
        add(&mut report, Workload::Read, System::Kindred, sample(90_000.0, 1.0));
        let dead = Sample { rejected: Some("e2 has exited".to_owned()), ..sample(1.0, 1.0) };
        add(&mut report, Workload::Read, System::Etcd, dead);
        assert_eq!(check(&report, 3), (None, "etcd: e2 has exited, PostgreSQL: not measured".into()));
    }
}
