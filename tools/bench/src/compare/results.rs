//! Benchmark samples, their validation and their medians.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::harness::Measurement;

pub(super) const NOT_MEASURED: &str = "not measured";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, clap::ValueEnum)]
pub(super) enum System {
    /// The Kindred build under test.
    Kindred,
    /// The Kindred build given with --baseline.
    Baseline,
    /// An etcd cluster of three members.
    #[serde(rename = "etcd")]
    Etcd,
    /// A PostgreSQL primary and two standbys. Each commit waits for one standby.
    #[serde(rename = "PostgreSQL")]
    Postgres,
    /// A Redis master and two replicas. Each write is synced to disk and waits for one replica.
    Redis,
}

impl System {
    pub(super) const ALL: [Self; 5] = [Self::Kindred, Self::Baseline, Self::Etcd, Self::Postgres, Self::Redis];

    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kindred => "Kindred",
            Self::Baseline => "Baseline",
            Self::Etcd => "etcd",
            Self::Postgres => "PostgreSQL",
            Self::Redis => "Redis",
        }
    }

    pub(super) fn is_peer(self) -> bool {
        !matches!(self, Self::Kindred | Self::Baseline)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Workload {
    /// A link; for the other systems, a compare-and-set that also adds a record.
    Link,
    LinkStream,
    /// A linearizable validation; for the other systems, a read.
    Read,
    ReadStream,
    /// From opening a ticket until both devices have the result.
    Pairing,
    PairingSmallStore,
    PairingLargeStore,
    LinkFewSessions,
    LinkManySessions,
    LinkTls,
    PairingTls,
}

impl Workload {
    /// The `work` field of the JSON output.
    pub(super) fn name(self, system: System) -> &'static str {
        match (self, system) {
            (Self::Link, System::Kindred | System::Baseline) => "link (public rpc, proofs verified, receipt)",
            (Self::Link, _) => "compare-and-set of a record",
            (Self::LinkStream, _) => "link, coalesced by the client crate",
            (Self::Read, System::Kindred | System::Baseline) => "validate, linearizable, unary",
            (Self::Read, System::Etcd) => "linearizable read",
            (Self::Read, _) => "read at the primary",
            (Self::ReadStream, _) => "validate, linearizable, 512 to a message",
            (Self::Pairing, _) => "whole pairing: open, scan, approve, both sides told",
            (Self::PairingSmallStore, _) => "whole pairing, small store",
            (Self::PairingLargeStore, _) => "whole pairing, large store",
            (Self::LinkFewSessions, _) => "link to an account with 4 sessions",
            (Self::LinkManySessions, _) => "link to an account with 64 sessions",
            (Self::LinkTls, _) => "link, mutual TLS and P-256",
            (Self::PairingTls, _) => "whole pairing, mutual TLS and P-256",
        }
    }

    /// The nearest workload that `system` has.
    pub(super) fn on(self, system: System) -> Self {
        match self {
            Self::LinkStream if system.is_peer() => Self::Link,
            Self::ReadStream if system.is_peer() => Self::Read,
            _ => self,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) struct Point {
    pub(super) workload: Workload,
    pub(super) in_flight: usize,
    pub(super) system: System,
}

impl std::fmt::Display for Point {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, {}, {} in flight", self.system.name(), self.workload.name(self.system), self.in_flight)
    }
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(super) struct Sample {
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// CPU time of all three servers per operation, including the background work that followed.
    pub(super) server_us: f64,
    pub(super) generator_us: f64,
    /// Average cores used by the servers, by the load generator and by the systems that should have been idle.
    pub(super) server_cores: f64,
    pub(super) generator_cores: f64,
    pub(super) other_cores: f64,
    /// Why the sample is invalid, if it is.
    pub(super) rejected: Option<String>,
}

impl Sample {
    /// Summarizes a measurement. The sample is rejected if the system's health `check` or any call failed, because a
    /// system that refuses requests looks fast.
    pub(super) fn new(measured: &Measurement, check: &anyhow::Result<()>) -> Self {
        let Measurement { stats, cpu } = measured;
        let errors: Vec<_> = stats.errors.iter().map(|(name, count)| format!("{count} × {name}")).collect();
        let rejected = match check {
            Err(error) => Some(format!("{error:#}")),
            Ok(()) if !errors.is_empty() => Some(errors.join(", ")),
            Ok(()) if stats.succeeded() == 0 => Some("no call succeeded".to_owned()),
            Ok(()) => None,
        };
        Self {
            per_second: stats.per_second(),
            p50_ms: stats.quantile_ms(0.5),
            p99_ms: stats.quantile_ms(0.99),
            server_us: measured.server_us(),
            generator_us: measured.generator_us(),
            other_cores: cpu.others_s / cpu.wall.as_secs_f64().max(f64::EPSILON),
            server_cores: cpu.server_cores(),
            generator_cores: cpu.generator_cores(),
            rejected,
        }
    }
}

/// The medians of all samples for one workload, concurrency and system.
#[derive(Clone, Copy, Debug, PartialEq, Serialize)]
pub(super) struct Summary {
    pub(super) per_second: f64,
    pub(super) per_second_range: (f64, f64),
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) server_us: f64,
    /// Unlike the median, the mean includes a compaction that only one round had.
    pub(super) server_us_mean: f64,
    pub(super) generator_us: f64,
    pub(super) server_cores: f64,
    pub(super) generator_cores: f64,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(from = "Vec<SavedPoint>", into = "Vec<SavedPoint>")]
pub(super) struct Results(pub(super) BTreeMap<Point, Vec<Sample>>);

/// A point in the JSON output. Only `point` and `samples` are read back.
#[derive(Serialize, Deserialize)]
pub(super) struct SavedPoint {
    #[serde(flatten)]
    point: Point,
    #[serde(skip_deserializing)]
    work: String,
    #[serde(flatten, skip_deserializing)]
    summary: Option<Summary>,
    #[serde(skip_deserializing, skip_serializing_if = "Option::is_none")]
    rejected: Option<String>,
    #[serde(skip_deserializing)]
    samples_per_second: Vec<f64>,
    samples: Vec<Sample>,
}

impl From<Vec<SavedPoint>> for Results {
    fn from(points: Vec<SavedPoint>) -> Self {
        Self(points.into_iter().map(|saved| (saved.point, saved.samples)).collect())
    }
}

impl From<Results> for Vec<SavedPoint> {
    fn from(results: Results) -> Self {
        let save = |(point, samples): (&Point, &Vec<Sample>)| SavedPoint {
            point: *point,
            work: point.workload.name(point.system).to_owned(),
            summary: results.summary(*point).ok(),
            rejected: results.summary(*point).err(),
            samples_per_second: samples.iter().map(|sample| sample.per_second).collect(),
            samples: samples.clone(),
        };
        results.0.iter().map(save).collect()
    }
}

impl Results {
    pub(super) fn add(&mut self, point: Point, sample: Sample) {
        self.0.entry(point).or_default().push(sample);
    }

    /// Summarizes a point. Fails if it has no samples or any of them was rejected.
    pub(super) fn summary(&self, point: Point) -> Result<Summary, String> {
        let samples = self.0.get(&point).ok_or(NOT_MEASURED)?;
        if let Some(reason) = samples.iter().find_map(|sample| sample.rejected.clone()) {
            return Err(reason);
        }
        let all = |field: fn(&Sample) -> f64| samples.iter().map(field).collect::<Vec<_>>();
        let per_second = all(|sample| sample.per_second);
        let lowest = per_second.iter().copied().fold(f64::INFINITY, f64::min);
        let highest = per_second.iter().copied().fold(0.0, f64::max);
        Ok(Summary {
            per_second: median(per_second).ok_or(NOT_MEASURED)?,
            per_second_range: (lowest, highest),
            p50_ms: median(all(|sample| sample.p50_ms)).unwrap_or_default(),
            p99_ms: median(all(|sample| sample.p99_ms)).unwrap_or_default(),
            server_us: median(all(|sample| sample.server_us)).unwrap_or_default(),
            server_us_mean: all(|sample| sample.server_us).iter().sum::<f64>() / samples.len() as f64,
            generator_us: median(all(|sample| sample.generator_us)).unwrap_or_default(),
            server_cores: median(all(|sample| sample.server_cores)).unwrap_or_default(),
            generator_cores: median(all(|sample| sample.generator_cores)).unwrap_or_default(),
        })
    }

    pub(super) fn rejected(&self) -> Vec<(Point, String)> {
        self.0.keys().filter_map(|point| Some((*point, self.summary(*point).err()?))).collect()
    }
}

pub(crate) fn median(mut values: Vec<f64>) -> Option<f64> {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => None,
        odd if odd % 2 == 1 => Some(values[middle]),
        _ => Some(f64::midpoint(values[middle - 1], values[middle])),
    }
}

pub(super) fn ratio(subject: f64, baseline: f64) -> Option<f64> {
    (baseline > 0.0).then(|| subject / baseline)
}

#[cfg(test)]
pub(super) mod tests {
    use std::time::Duration;

    use super::*;
    use crate::loadgen::stats::CallStats;

    pub(in super::super) fn sample(per_second: f64, p99_ms: f64) -> Sample {
        Sample { per_second, p99_ms, ..Sample::default() }
    }

    const POINT: Point = Point { workload: Workload::Link, in_flight: 64, system: System::Etcd };

    fn measurement(successes: usize, errors: &[&str]) -> Measurement {
        let mut stats = CallStats::new().unwrap();
        stats.elapsed = Duration::from_secs(1);
        (0..successes).for_each(|_| stats.record(Duration::from_millis(3), None));
        errors.iter().for_each(|name| stats.record_error((*name).to_owned()));
        Measurement { stats, cpu: Default::default() }
    }

    #[test]
    fn median_of_even_count_is_midpoint() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), Some(2.0));
        assert_eq!(median(vec![4.0, 1.0, 2.0, 9.0]), Some(3.0));
        assert_eq!(median(vec![]), None);
    }

    #[test]
    fn summary_has_median_and_range() {
        let mut results = Results::default();
        for (per_second, p99_ms) in [(900.0, 30.0), (1_100.0, 20.0), (1_000.0, 90.0)] {
            results.add(POINT, sample(per_second, p99_ms));
        }
        let summary = results.summary(POINT).unwrap();
        assert_eq!((summary.per_second, summary.per_second_range, summary.p99_ms), (1_000.0, (900.0, 1_100.0), 30.0));
    }

    #[test]
    fn error_dead_process_or_no_reply_rejects_point() {
        let good = Sample::new(&measurement(5, &[]), &Ok(()));
        assert_eq!((good.rejected.clone(), good.per_second), (None, 5.0));
        let dead = Err(anyhow::anyhow!("etcd e1 has exited"));
        for (bad, reason) in [
            (Sample::new(&measurement(5, &["BUSY", "BUSY"]), &Ok(())), "2 × BUSY"),
            (Sample::new(&measurement(5, &[]), &dead), "etcd e1 has exited"),
            (Sample::new(&measurement(0, &[]), &Ok(())), "no call succeeded"),
        ] {
            let mut results = Results::default();
            results.add(POINT, good.clone());
            results.add(POINT, bad);
            results.add(POINT, good.clone());
            assert_eq!(results.summary(POINT), Err(reason.to_owned()));
            assert_eq!(results.rejected(), [(POINT, reason.to_owned())]);
        }
        assert_eq!(Results::default().summary(POINT), Err("not measured".to_owned()));
    }
}
