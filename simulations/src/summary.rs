//! The result of a run, as stored in `summary.json`. Nothing in it depends on real time. Unknown fields are ignored and
//! missing ones are empty, so that summaries of older and newer builds can be read.

use std::collections::BTreeMap;

use kindred_check::{CheckerCounts, Operation};
use serde::{Deserialize, Serialize};

/// The name under which all calls of a retry storm are counted.
pub const STORM_OPERATION: &str = "storm";

/// Whether an operation's success shows that the nodes work. Gateways answer some locally, during any outage, and the
/// calls of a storm are meant to be refused.
pub fn measures_availability(op: &str) -> bool {
    !Operation::GATEWAY_LOCAL.contains(&op) && op != STORM_OPERATION
}

#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct Summary {
    pub scenario: String,
    pub seed: u64,
    /// The simulated network: `tonic` or `messages`.
    pub network: String,
    pub mutant: Option<String>,
    /// Whether the run completed without a violation.
    pub ok: bool,
    /// Whether too few operations succeeded for the run to prove anything.
    pub vacuous: bool,
    /// A usage error that prevented the run, such as an unknown scenario.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub misuse: Option<String>,
    /// Why the run failed to complete, such as a panic or a timeout.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub broken: Option<String>,
    pub violations: Vec<Violation>,
    pub simulated_ms: u64,
    pub operations: BTreeMap<String, OutcomeCounts>,
    /// How often each log command succeeded.
    pub commands: BTreeMap<String, u64>,
    /// How often each RPC returned a message. The tonic network does not count them.
    pub rpcs: BTreeMap<String, u64>,
    pub checkers: CheckerCounts,
    /// For each feature of the scenario, 1 if the seed drew it.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub features: BTreeMap<String, u64>,
    /// How often each kind of fault fired.
    pub faults: BTreeMap<String, u64>,
    /// Crashes per failpoint.
    pub points: BTreeMap<String, u64>,
    /// How often each milestone of the scenario and its drill was reached, including those that never were.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub milestones: BTreeMap<String, u64>,
    pub leader_changes: u64,
    pub snapshots_installed: u64,
    pub restarts: u64,
    /// Log entries applied, over all replicas.
    pub entries_applied: u64,
    /// The planned faults, in time order.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub plan: Vec<PlannedFaultSummary>,
    /// SHA-256 of the history, the network traffic and the final disk contents.
    pub digest: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Violation {
    /// The name of a checker, or `liveness`, `convergence`, `binding`, `scenario`, `drill`, `tickets` or `one_cluster`.
    pub rule: String,
    pub detail: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub account: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub session: Option<String>,
    /// Simulated time of the violation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub at_us: Option<u64>,
    /// Ids of the history events that show the violation.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub events: Vec<u64>,
}

impl Violation {
    pub fn new(rule: &str, detail: impl Into<String>) -> Self {
        Self { rule: rule.to_owned(), detail: detail.into(), ..Self::default() }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct OutcomeCounts {
    pub ok: u64,
    /// Calls that were refused or throttled, and had no effect.
    pub refused: u64,
    /// Calls that may or may not have taken effect.
    pub unknown: u64,
}

impl OutcomeCounts {
    pub fn total(self) -> u64 {
        self.ok + self.refused + self.unknown
    }

    pub fn add(&mut self, other: Self) {
        self.ok += other.ok;
        self.refused += other.refused;
        self.unknown += other.unknown;
    }
}

/// A planned fault: a timed event, or a fault that lasts the whole run.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct PlannedFaultSummary {
    /// The plan index, as in `--only-faults #N`. `None` for a fault that lasts the whole run, such as `knobs`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub index: Option<u64>,
    /// Simulated start time.
    pub at_ms: u64,
    pub fault: String,
    /// Target and parameters, for display.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub detail: Option<String>,
}

impl PlannedFaultSummary {
    /// The value that selects this fault in `--only-faults`.
    pub fn selector(&self) -> String {
        self.index.map_or_else(|| self.fault.clone(), |index| format!("#{index}"))
    }
}

impl Summary {
    /// The exit code for this run: 0 passed, 1 a violation, 2 a usage error, 3 the run itself failed.
    pub fn exit_code(&self) -> u8 {
        match (&self.misuse, &self.broken, self.violations.is_empty()) {
            (Some(_), ..) => 2,
            (None, _, false) => 1,
            (None, Some(_), true) => 3,
            (None, None, true) => 0,
        }
    }

    pub fn operations_total(&self) -> OutcomeCounts {
        let mut total = OutcomeCounts::default();
        self.operations.values().for_each(|counts| total.add(*counts));
        total
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn summary_of_another_build_parses() {
        let text = r#"{"scenario":"default","seed":7,"ok":false,"violations":[{"rule":"siblings_lost","detail":"d"}],
            "operations":{"list":{"ok":3,"unknown":1}},"new_field":[1]}"#;
        let summary: Summary = serde_json::from_str(text).unwrap();
        assert_eq!(summary.operations_total(), OutcomeCounts { ok: 3, refused: 0, unknown: 1 });
        assert_eq!(summary.violations[0].rule, "siblings_lost");
        assert_eq!(summary.leader_changes, 0);
    }
}
