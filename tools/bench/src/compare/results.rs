//! Benchmark samples, their validation and their medians.

use std::collections::BTreeMap;

use crate::harness::Measurement;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum System {
    Kindred,
    Etcd,
    Postgres,
    Redis,
}

impl System {
    pub(super) fn name(self) -> &'static str {
        match self {
            Self::Kindred => "Kindred",
            Self::Etcd => "etcd",
            Self::Postgres => "PostgreSQL",
            Self::Redis => "Redis",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Workload {
    /// A link; for the other systems, a compare-and-set of one record.
    Link,
    LinkStream,
    /// Links submitted directly to the leader of one Raft group.
    LinkShard,
    /// A linearizable validation; for the other systems, a read.
    Read,
    ReadStream,
    /// Validations, links and listings with Zipf-distributed sessions.
    Mixed,
    /// From opening a ticket until both devices have the result.
    Pairing,
    /// From a change until every watch has reported it.
    Watch,
    LinkOpen,
    /// `Link` on a cluster with 16 Raft groups.
    LinkManyGroups,
    /// `LinkShard` on a cluster with 16 Raft groups.
    LinkShardManyGroups,
}

impl Workload {
    pub(super) fn name(self, system: System) -> &'static str {
        match (self, system) {
            (Self::Link, System::Kindred) => "link (public rpc, proofs verified, receipt)",
            (Self::Link, _) => "compare-and-set of a record",
            (Self::LinkStream, _) => "link, coalesced by the client crate",
            (Self::LinkShard, _) => "link, shard-level commit",
            (Self::Read, System::Kindred) => "validate, linearizable, unary",
            (Self::Read, System::Etcd) => "linearizable read",
            (Self::ReadStream, _) => "validate, linearizable, 512 to a message",
            (Self::Read, _) => "read at the primary",
            (Self::Mixed, _) => "90 % validate, 5 % link, 5 % list; sessions by Zipf 0.99",
            (Self::Pairing, _) => "whole pairing: open, scan, approve, both sides told",
            (Self::Watch, _) => "change of an account, until 100 watches have told it",
            (Self::LinkOpen, _) => "link, open loop at half the rate of the closed one",
            (Self::LinkManyGroups, _) => "link (public rpc), 16 groups",
            (Self::LinkShardManyGroups, _) => "link, shard-level commit, 16 groups",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Point {
    pub(super) workload: Workload,
    pub(super) in_flight: usize,
    pub(super) system: System,
}

#[derive(Clone, Debug, Default)]
pub(super) struct Sample {
    pub(super) per_second: f64,
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    /// Average cores used by the servers.
    pub(super) server_cores: f64,
    /// Average cores used by the load generator.
    pub(super) generator_cores: f64,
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
            server_cores: cpu.server_cores(),
            generator_cores: cpu.generator_cores(),
            rejected,
        }
    }
}

/// The medians of all samples for one workload, concurrency and system.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(super) struct Summary {
    pub(super) per_second: f64,
    pub(super) per_second_range: (f64, f64),
    pub(super) p50_ms: f64,
    pub(super) p99_ms: f64,
    pub(super) server_cores: f64,
    pub(super) generator_cores: f64,
}

#[derive(Default)]
pub(super) struct Results(pub(super) BTreeMap<Point, Vec<Sample>>);

impl Results {
    pub(super) fn add(&mut self, point: Point, sample: Sample) {
        self.0.entry(point).or_default().push(sample);
    }

    /// Summarizes a point. Fails if it has no samples or any of them was rejected.
    pub(super) fn summary(&self, point: Point) -> Result<Summary, String> {
        let samples = self.0.get(&point).ok_or("not measured")?;
        if let Some(reason) = samples.iter().find_map(|sample| sample.rejected.clone()) {
            return Err(reason);
        }
        let all = |field: fn(&Sample) -> f64| samples.iter().map(field).collect::<Vec<_>>();
        let per_second = all(|sample| sample.per_second);
        let lowest = per_second.iter().copied().fold(f64::INFINITY, f64::min);
        let highest = per_second.iter().copied().fold(0.0, f64::max);
        Ok(Summary {
            per_second: median(per_second).ok_or("not measured")?,
            per_second_range: (lowest, highest),
            p50_ms: median(all(|sample| sample.p50_ms)).unwrap_or_default(),
            p99_ms: median(all(|sample| sample.p99_ms)).unwrap_or_default(),
            server_cores: median(all(|sample| sample.server_cores)).unwrap_or_default(),
            generator_cores: median(all(|sample| sample.generator_cores)).unwrap_or_default(),
        })
    }

    pub(super) fn rejected(&self) -> Vec<(Point, String)> {
        self.0.keys().filter_map(|point| Some((*point, self.summary(*point).err()?))).collect()
    }
}

pub(super) fn median(mut values: Vec<f64>) -> Option<f64> {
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
