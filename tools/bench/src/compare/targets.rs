//! Kindred's performance targets and their evaluation.

use std::time::Duration;

use super::failover::Gaps;
use super::results::Workload::{Link, LinkManyGroups, LinkShard, LinkShardManyGroups, LinkStream, Read, ReadStream};
use super::results::{Point, Results, System, Workload, ratio};

/// Concurrency of the measurements that do not sweep it.
pub(super) const DEFAULT_IN_FLIGHT: usize = 64;

/// Leader stability during a period of load without faults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct LeaderStability {
    pub(super) duration: Duration,
    /// Raft terms started in the period. Each is a spurious election.
    pub(super) new_terms: u64,
}

/// How long a run without elections must last to meet the leader stability target.
const STABILITY_DURATION_MIN: Duration = Duration::from_secs(600);

impl LeaderStability {
    fn evaluate(self) -> TargetResult {
        let minutes = self.duration.as_secs_f64() / 60.0;
        let verdict = match self.new_terms {
            0 if self.duration < STABILITY_DURATION_MIN => {
                Verdict::Inconclusive(format!("none in {minutes:.0} minutes; the run is too short"))
            }
            0 => Verdict::Pass(0.0),
            count => Verdict::Miss(count as f64),
        };
        let name = format!("elections without a reason in {minutes:.0} busy minutes");
        TargetResult { name, target: "0".to_owned(), verdict }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Metric {
    PerSecond,
    TailLatency,
}

/// A performance target: a bound on the ratio between two measurements.
struct Target {
    name: &'static str,
    metric: Metric,
    subject: Point,
    baseline: Point,
    bound: Bound,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Bound {
    AtLeast(f64),
    AtMost(f64),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) enum Verdict {
    Pass(f64),
    Miss(f64),
    Inconclusive(String),
}

#[derive(Clone, Debug, PartialEq)]
pub(super) struct TargetResult {
    pub(super) name: String,
    pub(super) target: String,
    pub(super) verdict: Verdict,
}

impl Bound {
    fn evaluate(self, ratio: f64) -> Verdict {
        let is_met = match self {
            Self::AtLeast(bound) => ratio >= bound,
            Self::AtMost(bound) => ratio <= bound,
        };
        if is_met { Verdict::Pass(ratio) } else { Verdict::Miss(ratio) }
    }

    fn text(self) -> String {
        match self {
            Self::AtLeast(bound) => format!("≥ {bound:.2}"),
            Self::AtMost(bound) => format!("≤ {bound:.2}"),
        }
    }
}

const fn kindred(workload: Workload, in_flight: usize) -> Point {
    Point { workload, in_flight, system: System::Kindred }
}

const fn etcd(workload: Workload, in_flight: usize) -> Point {
    Point { workload, in_flight, system: System::Etcd }
}

const fn min_rate(name: &'static str, subject: Point, baseline: Point, ratio: f64) -> Target {
    Target { name, metric: Metric::PerSecond, subject, baseline, bound: Bound::AtLeast(ratio) }
}

const fn max_p99(name: &'static str, subject: Point, baseline: Point, ratio: f64) -> Target {
    Target { name, metric: Metric::TailLatency, subject, baseline, bound: Bound::AtMost(ratio) }
}

const TARGETS: [Target; 11] = [
    min_rate("public link ÷ etcd compare-and-set, 64 in flight", kindred(Link, 64), etcd(Link, 64), 2.5),
    min_rate("public link ÷ etcd compare-and-set, 256 in flight", kindred(Link, 256), etcd(Link, 256), 4.0),
    max_p99("p99 of public link ÷ etcd's, 64 in flight", kindred(Link, 64), etcd(Link, 64), 0.2),
    max_p99("p99 of public link ÷ etcd's, 256 in flight", kindred(Link, 256), etcd(Link, 256), 0.2),
    min_rate("coalesced links ÷ etcd compare-and-set, 256 in flight", kindred(LinkStream, 256), etcd(Link, 256), 6.0),
    min_rate("linearizable validate, unary ÷ etcd read, 64 in flight", kindred(Read, 64), etcd(Read, 64), 2.5),
    min_rate("linearizable validate, unary ÷ etcd read, 256 in flight", kindred(Read, 256), etcd(Read, 256), 2.5),
    min_rate(
        "linearizable validate, 512 to a message ÷ etcd read, 64 in flight",
        kindred(ReadStream, 64),
        etcd(Read, 64),
        80.0,
    ),
    min_rate(
        "linearizable validate, 512 to a message ÷ etcd read, 256 in flight",
        kindred(ReadStream, 256),
        etcd(Read, 256),
        80.0,
    ),
    min_rate(
        "shard-level links, 16 groups ÷ 1 group, 64 in flight",
        kindred(LinkShardManyGroups, DEFAULT_IN_FLIGHT),
        kindred(LinkShard, DEFAULT_IN_FLIGHT),
        2.0 / 3.0,
    ),
    min_rate(
        "public links, 16 groups ÷ 1 group, 64 in flight",
        kindred(LinkManyGroups, DEFAULT_IN_FLIGHT),
        kindred(Link, DEFAULT_IN_FLIGHT),
        2.0 / 3.0,
    ),
];

pub(super) fn evaluate(results: &Results, gaps: &Gaps, stability: LeaderStability) -> Vec<TargetResult> {
    let measured = TARGETS.iter().map(|target| {
        let verdict = target.ratio(results).map_or_else(Verdict::Inconclusive, |ratio| target.bound.evaluate(ratio));
        TargetResult { name: target.name.to_owned(), target: target.bound.text(), verdict }
    });
    let bound = Bound::AtMost(0.8);
    let gap = TargetResult {
        name: "median gap after SIGKILL of the leader ÷ etcd's".to_owned(),
        target: bound.text(),
        verdict: gaps.ratio().map_or_else(Verdict::Inconclusive, |ratio| bound.evaluate(ratio)),
    };
    measured.chain([gap, stability.evaluate()]).collect()
}

impl Target {
    fn ratio(&self, results: &Results) -> Result<f64, String> {
        let value_of = |point| {
            let summary = results.summary(point).map_err(|reason| format!("{}: {reason}", point.system.name()))?;
            Ok::<_, String>(if self.metric == Metric::TailLatency { summary.p99_ms } else { summary.per_second })
        };
        ratio(value_of(self.subject)?, value_of(self.baseline)?).ok_or_else(|| "the baseline is zero".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compare::results::Sample;
    use crate::compare::results::tests::sample;

    fn verdict(results: &Results, what: &str) -> Verdict {
        let all = evaluate(results, &Gaps::default(), LeaderStability::default());
        all.into_iter().find(|result| result.name == what).unwrap().verdict
    }

    #[test]
    fn target_passes_at_bound_and_misses_beyond() {
        let mut results = Results::default();
        results.add(kindred(Link, 64), sample(5_000.0, 21.0));
        results.add(etcd(Link, 64), sample(2_000.0, 100.0));
        assert_eq!(verdict(&results, TARGETS[0].name), Verdict::Pass(2.5));
        assert_eq!(verdict(&results, TARGETS[2].name), Verdict::Miss(0.21), "a latency target is an upper bound");
        results.add(kindred(Link, 64), sample(4_000.0, 1.0));
        assert_eq!(verdict(&results, TARGETS[0].name), Verdict::Miss(2.25), "uses the median of both samples");
    }

    #[test]
    fn rejected_point_is_inconclusive() {
        let mut results = Results::default();
        results.add(kindred(Read, 64), sample(90_000.0, 1.0));
        let dead = Sample { rejected: Some("etcd e2 has exited".to_owned()), ..sample(1.0, 1.0) };
        results.add(etcd(Read, 64), dead);
        assert_eq!(verdict(&results, TARGETS[5].name), Verdict::Inconclusive("etcd: etcd e2 has exited".to_owned()));
    }

    #[test]
    fn spurious_election_misses_and_short_run_is_inconclusive() {
        let stability = |seconds, new_terms| {
            LeaderStability { duration: Duration::from_secs(seconds), new_terms }.evaluate().verdict
        };
        assert_eq!((stability(600, 0), stability(30, 2)), (Verdict::Pass(0.0), Verdict::Miss(2.0)));
        assert!(matches!(stability(599, 0), Verdict::Inconclusive(_)));
    }

    #[test]
    fn unmeasured_targets_are_inconclusive() {
        let all = evaluate(&Results::default(), &Gaps::default(), LeaderStability::default());
        assert_eq!(all.len(), TARGETS.len() + 2);
        assert!(all.iter().all(|result| matches!(result.verdict, Verdict::Inconclusive(_))), "{all:?}");
        assert_eq!((ratio(3.0, 2.0), ratio(3.0, 0.0)), (Some(1.5), None));
    }
}
