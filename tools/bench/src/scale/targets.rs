//! Ratios of costs between stages. They are the `targets` list of the JSON output, which scripts may read, so each
//! keeps its fixed bound and verdict. The table and the page show only the ratio.

use kindred_process::output::thousands;
use serde::Serialize;

use super::report::{Report, Stage, largest};

/// At three times the nodes, a node's ideal share is 0.33. Other ratios of nodes get the same margin.
const PER_NODE_MARGIN: f64 = 1.35;
const LINK_CPU_MAX: f64 = 1.4;
const IMBALANCE_MAX: f64 = 1.3;
const GROWTH_MAX: f64 = 1.5;
const REJECTED: &str = "rejected";

type Measure = fn(&Stage) -> f64;

const PER_NODE: [(&str, Measure); 2] = [
    ("Disk per node", |stage| largest(&stage.disk_bytes)),
    ("Memory per node", |stage| largest(&stage.resident_bytes)),
];
/// At saturation. At the fixed rate, the idle cost would hide a change in the cost of a link.
const LINK_CPU: (&str, Measure) = ("Total CPU per link", |stage| stage.link.us());
const GROWTH: [(&str, Measure); 5] = [
    LINK_CPU,
    ("CPU per linearizable validation", |stage| stage.validation.us()),
    ("CPU per local validation", |stage| stage.local_validation.us()),
    PER_NODE[1],
    ("Restart time", Stage::restart_median_ms),
];

#[derive(Debug, Serialize)]
pub(super) struct Target {
    pub(super) what: String,
    /// Not a number, and null in JSON, if it was not measured.
    pub(super) ratio: f64,
    at_most: f64,
    /// `PASS`, `MISS`, or why there is no result.
    verdict: &'static str,
}

impl Target {
    fn new(what: String, ratio: f64, at_most: f64, stages: &[&Stage]) -> Self {
        let verdict = if !stages.iter().all(|stage| stage.is_valid()) {
            REJECTED
        } else if !ratio.is_finite() {
            "not measured"
        } else if ratio <= at_most {
            "PASS"
        } else {
            "MISS"
        };
        Self { what, ratio, at_most, verdict }
    }

    pub(super) fn is_rejected(&self) -> bool {
        self.verdict == REJECTED
    }
}

/// The targets for which the report has stages.
pub(super) fn evaluate(report: &Report) -> Vec<Target> {
    let mut targets = Vec::new();
    let by_nodes = report.by_nodes();
    if let [small, .., large] = by_nodes[..] {
        let share = (100.0 * PER_NODE_MARGIN * small.nodes as f64 / large.nodes as f64).round() / 100.0;
        let limits = [(PER_NODE[0], share), (PER_NODE[1], share), (LINK_CPU, LINK_CPU_MAX)];
        for ((name, measure), at_most) in limits {
            let what = format!("{name}, {} ÷ {} nodes", large.nodes, small.nodes);
            targets.push(Target::new(what, measure(large) / measure(small), at_most, &[small, large]));
        }
    }
    for stage in by_nodes {
        let what = format!("Busiest node's CPU ÷ mean, worst kind of call, {} nodes", stage.nodes);
        targets.push(Target::new(what, stage.imbalance(), IMBALANCE_MAX, &[stage]));
    }
    if let Some((few, many)) = report.by_accounts() {
        for (name, measure) in GROWTH {
            let what = format!("{name}, {} ÷ {} accounts", thousands(many.accounts), thousands(few.accounts));
            targets.push(Target::new(what, measure(many) / measure(few), GROWTH_MAX, &[few, many]));
        }
    }
    targets
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scale::report::tests::{cost, report};

    fn verdicts(report: &Report) -> String {
        evaluate(report).iter().map(|target| target.verdict).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn fixed_memory_misses_and_failed_calls_reject() {
        let mut report = report();
        assert_eq!(evaluate(&report)[0].at_most, 0.45);
        assert_eq!(verdicts(&report), format!("PASS MISS{} MISS not measured", " PASS".repeat(6)));
        report.stages[0].link = cost(1_500.0, 9);
        report.stages[0].validation.node_cpu_s[0] *= 2.0;
        report.stages[2].link.errors.insert("OVERLOADED".to_owned(), 20_000);
        assert_eq!(verdicts(&report), format!("PASS MISS MISS PASS MISS{}", " rejected".repeat(5)));
    }
}
