//! Kindred's performance targets and their evaluation.

use std::time::Duration;

use super::failover::Gaps;
use super::figures::{Figures, Point, System, Work};

/// Concurrency of the measurements that do not sweep it.
pub(super) const USUAL_IN_FLIGHT: usize = 64;

/// Leader stability during a period of load without faults.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Calm {
    pub(super) lasted: Duration,
    /// Raft terms started in the period. Each is a spurious election.
    pub(super) terms_begun: u64,
}

/// Minimum duration for a period without elections to pass.
const CALM_MIN: Duration = Duration::from_secs(600);

impl Calm {
    fn judge(self) -> Judged {
        let minutes = self.lasted.as_secs_f64() / 60.0;
        let verdict = match self.terms_begun {
            0 if self.lasted < CALM_MIN => Verdict::Open(format!("none in {minutes:.0} minutes; the run is too short")),
            0 => Verdict::Pass(0.0),
            begun => Verdict::Miss(begun as f64),
        };
        Judged {
            what: format!("elections without a reason in {minutes:.0} busy minutes"),
            target: "0".to_owned(),
            verdict,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Number {
    PerSecond,
    P99,
}

/// A bound on the ratio between two points.
struct Target {
    what: &'static str,
    number: Number,
    ours: Point,
    theirs: Point,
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
    /// The target could not be evaluated, for the given reason.
    Open(String),
}

/// One row of the targets table.
#[derive(Clone, Debug, PartialEq)]
pub(super) struct Judged {
    pub(super) what: String,
    pub(super) target: String,
    pub(super) verdict: Verdict,
}

impl Bound {
    fn judge(self, ratio: f64) -> Verdict {
        let is_good = match self {
            Self::AtLeast(bound) => ratio >= bound,
            Self::AtMost(bound) => ratio <= bound,
        };
        if is_good { Verdict::Pass(ratio) } else { Verdict::Miss(ratio) }
    }

    fn text(self) -> String {
        match self {
            Self::AtLeast(bound) => format!("≥ {bound:.2}"),
            Self::AtMost(bound) => format!("≤ {bound:.2}"),
        }
    }
}

const fn kindred(work: Work, in_flight: usize) -> Point {
    Point { work, in_flight, system: System::Kindred }
}

const fn etcd(work: Work, in_flight: usize) -> Point {
    Point { work, in_flight, system: System::Etcd }
}

const TARGETS: [Target; 11] = [
    Target {
        what: "public link ÷ etcd compare-and-set, 64 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::Link, 64),
        theirs: etcd(Work::Link, 64),
        bound: Bound::AtLeast(2.5),
    },
    Target {
        what: "public link ÷ etcd compare-and-set, 256 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::Link, 256),
        theirs: etcd(Work::Link, 256),
        bound: Bound::AtLeast(4.0),
    },
    Target {
        what: "p99 of public link ÷ etcd's, 64 in flight",
        number: Number::P99,
        ours: kindred(Work::Link, 64),
        theirs: etcd(Work::Link, 64),
        bound: Bound::AtMost(0.2),
    },
    Target {
        what: "p99 of public link ÷ etcd's, 256 in flight",
        number: Number::P99,
        ours: kindred(Work::Link, 256),
        theirs: etcd(Work::Link, 256),
        bound: Bound::AtMost(0.2),
    },
    Target {
        what: "coalesced links ÷ etcd compare-and-set, 256 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::LinkStream, 256),
        theirs: etcd(Work::Link, 256),
        bound: Bound::AtLeast(6.0),
    },
    Target {
        what: "linearizable validate, unary ÷ etcd read, 64 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::Read, 64),
        theirs: etcd(Work::Read, 64),
        bound: Bound::AtLeast(2.5),
    },
    Target {
        what: "linearizable validate, unary ÷ etcd read, 256 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::Read, 256),
        theirs: etcd(Work::Read, 256),
        bound: Bound::AtLeast(2.5),
    },
    Target {
        what: "linearizable validate, 512 to a message ÷ etcd read, 64 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::ReadStream, 64),
        theirs: etcd(Work::Read, 64),
        bound: Bound::AtLeast(80.0),
    },
    Target {
        what: "linearizable validate, 512 to a message ÷ etcd read, 256 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::ReadStream, 256),
        theirs: etcd(Work::Read, 256),
        bound: Bound::AtLeast(80.0),
    },
    Target {
        what: "shard-level links, 16 groups ÷ 1 group, 64 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::LinkShardManyGroups, USUAL_IN_FLIGHT),
        theirs: kindred(Work::LinkShard, USUAL_IN_FLIGHT),
        bound: Bound::AtLeast(2.0 / 3.0),
    },
    Target {
        what: "public links, 16 groups ÷ 1 group, 64 in flight",
        number: Number::PerSecond,
        ours: kindred(Work::LinkManyGroups, USUAL_IN_FLIGHT),
        theirs: kindred(Work::Link, USUAL_IN_FLIGHT),
        bound: Bound::AtLeast(2.0 / 3.0),
    },
];

/// Evaluates all targets in report order.
pub(super) fn judge(figures: &Figures, gaps: &Gaps, calm: Calm) -> Vec<Judged> {
    let measured = TARGETS.iter().map(|target| {
        let verdict = target.ratio(figures).map_or_else(Verdict::Open, |ratio| target.bound.judge(ratio));
        Judged { what: target.what.to_owned(), target: target.bound.text(), verdict }
    });
    let bound = Bound::AtMost(0.8);
    let gap = Judged {
        what: "median gap after SIGKILL of the leader ÷ etcd's".to_owned(),
        target: bound.text(),
        verdict: gaps.ratio().map_or_else(Verdict::Open, |ratio| bound.judge(ratio)),
    };
    measured.chain([gap, calm.judge()]).collect()
}

impl Target {
    fn ratio(&self, figures: &Figures) -> Result<f64, String> {
        let number = |point| {
            let summary = figures.summary(point).map_err(|why| format!("{}: {why}", point.system.name()))?;
            Ok::<_, String>(if self.number == Number::P99 { summary.p99_ms } else { summary.per_second })
        };
        ratio(number(self.ours)?, number(self.theirs)?).ok_or_else(|| "the baseline is zero".to_owned())
    }
}

pub(super) fn ratio(ours: f64, theirs: f64) -> Option<f64> {
    (theirs > 0.0).then(|| ours / theirs)
}

#[cfg(test)]
mod tests {
    use super::super::figures::Sample;
    use super::super::figures::tests::sample;
    use super::*;

    fn verdict(figures: &Figures, what: &str) -> Verdict {
        judge(figures, &Gaps::default(), Calm::default())
            .into_iter()
            .find(|judged| judged.what == what)
            .unwrap()
            .verdict
    }

    #[test]
    fn a_target_is_met_at_its_bound_and_missed_beyond() {
        let mut figures = Figures::default();
        figures.add(kindred(Work::Link, 64), sample(5_000.0, 21.0));
        figures.add(etcd(Work::Link, 64), sample(2_000.0, 100.0));
        assert_eq!(verdict(&figures, TARGETS[0].what), Verdict::Pass(2.5));
        assert_eq!(verdict(&figures, TARGETS[2].what), Verdict::Miss(0.21), "a latency target is an upper bound");
        figures.add(kindred(Work::Link, 64), sample(4_000.0, 1.0));
        assert_eq!(verdict(&figures, TARGETS[0].what), Verdict::Miss(2.25), "uses the median of both samples");
    }

    #[test]
    fn a_rejected_point_makes_no_ratio_however_good_it_looks() {
        let mut figures = Figures::default();
        figures.add(kindred(Work::Read, 64), sample(90_000.0, 1.0));
        let dead = Sample { rejected: Some("etcd e2 has exited".to_owned()), ..sample(1.0, 1.0) };
        figures.add(etcd(Work::Read, 64), dead);
        assert_eq!(verdict(&figures, TARGETS[5].what), Verdict::Open("etcd: etcd e2 has exited".to_owned()));
    }

    #[test]
    fn one_election_without_a_reason_is_a_miss_and_a_short_calm_says_nothing() {
        let calm = |seconds, terms_begun| Calm { lasted: Duration::from_secs(seconds), terms_begun }.judge().verdict;
        assert_eq!((calm(600, 0), calm(30, 2)), (Verdict::Pass(0.0), Verdict::Miss(2.0)));
        assert!(matches!(calm(599, 0), Verdict::Open(_)));
    }

    #[test]
    fn what_was_not_measured_is_neither_passed_nor_missed() {
        let all = judge(&Figures::default(), &Gaps::default(), Calm::default());
        assert_eq!(all.len(), TARGETS.len() + 2);
        assert!(all.iter().all(|judged| matches!(judged.verdict, Verdict::Open(_))), "{all:?}");
        assert_eq!((ratio(3.0, 2.0), ratio(3.0, 0.0)), (Some(1.5), None));
    }
}
