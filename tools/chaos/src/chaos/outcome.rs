//! The result of a chaos run: faults by kind, operations by outcome, the checkers' findings and any gaps in coverage.

use std::collections::{BTreeMap, BTreeSet};

use kindred_check::{Body, Event, Level, Operation, Outcome as CallOutcome, Verdict};
use kindred_process::output::{fields, table};
use serde::Serialize;

use super::injector::Tally;
use super::plan::Fault;
use super::report::Report;

const REQUIRED_OPERATIONS: [&str; 14] = [
    "register",
    "approve",
    "approve, replacing",
    "watch_linked",
    "list",
    "watch",
    "validate",
    "validate, local",
    "unlink",
    "unlink_others",
    "why",
    "renew",
    "check",
    "revocations",
];

/// The result, as printed by `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    /// No violation was found and coverage is complete.
    pub(super) ok: bool,
    seed: u64,
    kills: u64,
    freezes: u64,
    faults: Vec<FaultCounts>,
    /// Leader changes, summed over all shards.
    leader_changes: u64,
    accounts: u64,
    operations: Vec<OperationCounts>,
    /// The share of attempts that were answered or refused. UNDETERMINED counts as unanswered.
    answered_per_mille: u64,
    sessions: u64,
    duplicate_sessions: u64,
    version_conflicts: u64,
    /// The longest time from a kill to the next acknowledged write to any account.
    failover_ms: Option<u64>,
    durable_after_power_loss: bool,
    /// Changes that a watch skipped.
    watch_gaps: Vec<String>,
    /// Coverage requirements that the run did not meet.
    vacuous: Vec<String>,
    storm_ms: u64,
    kills_per_min: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    error: Option<String>,
    #[serde(flatten)]
    report: Report,
}

#[derive(Debug, Serialize)]
struct FaultCounts {
    fault: &'static str,
    strikes: u64,
    kills: u64,
    missed: u64,
}

/// Counts of attempts, not requests, for one kind of operation.
#[derive(Debug, Default, Serialize)]
pub(super) struct OperationCounts {
    op: String,
    answered: u64,
    refused: u64,
    unknown: u64,
    undetermined: u64,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    reasons: BTreeMap<String, u64>,
}

/// What a run has measured so far. It is reported even if the run aborts.
#[derive(Default)]
pub(super) struct RunStats {
    pub(super) tallies: BTreeMap<Fault, Tally>,
    pub(super) fault_phase_ms: u64,
    pub(super) gaps: Vec<String>,
    pub(super) report: Report,
    pub(super) terms: u64,
    pub(super) accounts: u64,
}

pub(super) struct RunRecord<'a> {
    pub(super) seed: u64,
    pub(super) kills_wanted: u64,
    pub(super) stats: &'a RunStats,
    pub(super) error: Option<String>,
}

impl Outcome {
    pub(super) fn new(record: RunRecord<'_>, events: &[Event]) -> Self {
        let report = kindred_check::check_history(events);
        let stats = record.stats;
        let operations = count_operations(events);
        let faults: Vec<_> = Fault::all()
            .map(|fault| {
                let tally = stats.tallies.get(&fault).copied().unwrap_or_default();
                FaultCounts { fault: fault.name(), strikes: tally.injected, kills: tally.kills, missed: tally.missed }
            })
            .collect();
        let kills = faults.iter().map(|counts| counts.kills).sum();
        let mut outcome = Self {
            ok: false,
            seed: record.seed,
            kills,
            freezes: stats.tallies.get(&Fault::Freeze).map_or(0, |tally| tally.injected),
            faults,
            leader_changes: stats.terms,
            accounts: stats.accounts,
            answered_per_mille: answered_per_mille(&operations),
            operations,
            sessions: sessions(events),
            duplicate_sessions: report.duplicate_sessions,
            version_conflicts: report.version_conflicts,
            failover_ms: report.failover_ms,
            durable_after_power_loss: report.durable_after_power_loss == Some(true),
            watch_gaps: stats.gaps.clone(),
            vacuous: Vec::new(),
            storm_ms: stats.fault_phase_ms,
            kills_per_min: (kills * 60_000).checked_div(stats.fault_phase_ms).unwrap_or_default(),
            error: record.error,
            report: stats.report.clone().with_checks(report),
        };
        outcome.vacuous = outcome.coverage_gaps(record.kills_wanted);
        outcome.ok = outcome.failure().is_none();
        outcome
    }

    fn coverage_gaps(&self, kills_wanted: u64) -> Vec<String> {
        let mut missing: Vec<String> = Vec::new();
        missing.extend(self.faults.iter().filter(|f| f.strikes == 0).map(|f| format!("no {}", f.fault)));
        missing.extend(unanswered_operations(&self.operations));
        let mut conditions = vec![
            (self.kills < kills_wanted, "fewer kills than requested"),
            (self.answered_per_mille < 500, "fewer than half of the attempts were answered"),
            (self.leader_changes == 0, "no leader change"),
            (self.failover_ms.is_none(), "no write was acknowledged after the last kill"),
            (!self.durable_after_power_loss, "not every session was confirmed after the last power loss"),
            (
                2 * self.report.links_completed < self.report.links_attempted,
                "fewer than half of the links were completed",
            ),
        ];
        conditions.retain(|(is_missing, _)| *is_missing);
        missing.extend(conditions.into_iter().map(|(_, text)| text.to_owned()));
        missing
    }

    pub(super) fn failure(&self) -> Option<String> {
        if let Some(error) = &self.error {
            return Some(error.clone());
        }
        if let Some(first) = self.report.violations.first() {
            return Some(format!("{} violations; first: {}", self.report.violations.len(), first.text));
        }
        if let Some(first) = self.watch_gaps.first() {
            return Some(format!("{} watch gaps; first: {first}", self.watch_gaps.len()));
        }
        if let Some(first) = self.report.panics.first() {
            return Some(format!("{} node panics; first: {first}", self.report.panics.len()));
        }
        (!self.vacuous.is_empty()).then(|| format!("insufficient coverage: {}", self.vacuous.join(", ")))
    }

    pub(super) fn table(&self) -> String {
        let mut faults = table(&["fault", "injected", "killed", "missed"]);
        for counts in &self.faults {
            let numbers = [counts.strikes, counts.kills, counts.missed].map(|n| n.to_string());
            faults.add_row([counts.fault.to_owned()].into_iter().chain(numbers));
        }
        let mut operations = table(&["operation", "answered", "refused", "unknown", "undetermined"]);
        for counts in &self.operations {
            let numbers = [counts.answered, counts.refused, counts.unknown, counts.undetermined].map(|n| n.to_string());
            operations.add_row([counts.op.clone()].into_iter().chain(numbers));
        }
        let text = format!("{faults}\n\n{operations}\n\n{}", fields(&self.rows()));
        text + &self.report.violation_lines()
    }

    fn rows(&self) -> Vec<(&'static str, String)> {
        let n = |number: u64| number.to_string();
        let yes = |is_true: bool| if is_true { "yes" } else { "NO" }.to_owned();
        let failover = self.failover_ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
        vec![
            ("processes killed", format!("{} ({} per minute)", self.kills, self.kills_per_min)),
            ("processes frozen", n(self.freezes)),
            ("leader changes", n(self.leader_changes)),
            ("accounts", n(self.accounts)),
            ("sessions acknowledged", n(self.sessions)),
            ("links completed", format!("{} of {}", self.report.links_completed, self.report.links_attempted)),
            ("attempts answered", format!("{} ‰", self.answered_per_mille)),
            ("longest failover", failover),
            ("longest stall of the test client", format!("{} ms", self.report.stood_still_ms)),
            ("siblings lost", n(self.report.siblings_lost)),
            ("signed out without a tombstone", n(self.report.signed_out_without_tombstone)),
            ("duplicate sessions", n(self.duplicate_sessions)),
            ("acknowledged writes lost", n(self.report.durability_lost)),
            ("version conflicts", n(self.version_conflicts)),
            ("total violations", n(self.report.violations.len() as u64)),
            ("watch gaps", n(self.watch_gaps.len() as u64)),
            ("node panics", n(self.report.panics.len() as u64)),
            ("durable after power loss", yes(self.durable_after_power_loss)),
            ("coverage complete", yes(self.vacuous.is_empty())),
            ("took", format!("{} s (fault phase: {} s)", self.report.duration_ms / 1000, self.storm_ms / 1000)),
        ]
    }
}

/// A coverage gap for each kind of operation in the workload that was never answered.
pub(super) fn unanswered_operations(operations: &[OperationCounts]) -> Vec<String> {
    let is_answered = |op: &str| operations.iter().any(|counts| counts.op == op && counts.answered > 0);
    REQUIRED_OPERATIONS.iter().filter(|op| !is_answered(op)).map(|op| format!("no answer to {op}")).collect()
}

/// Counts attempts by operation and outcome. A call without a return counts as unknown.
pub(super) fn count_operations(events: &[Event]) -> Vec<OperationCounts> {
    let mut by_op: BTreeMap<&str, OperationCounts> = BTreeMap::new();
    let mut called: BTreeMap<u64, &str> = BTreeMap::new();
    for event in events {
        match &event.body {
            Body::Call(op) => {
                called.insert(event.id, label(op));
                by_op.entry(label(op)).or_default().unknown += 1;
            }
            Body::Return { outcome, .. } => {
                let Some(counts) = called.get(&event.id).and_then(|label| by_op.get_mut(label)) else { continue };
                match outcome {
                    CallOutcome::Throttled(_) | CallOutcome::Unknown => continue,
                    CallOutcome::Refused(refusal) => {
                        counts.refused += 1;
                        *counts.reasons.entry(refusal.reason.clone()).or_default() += 1;
                    }
                    CallOutcome::Ok(answer) if answer.verdict == Some(Verdict::Undetermined) => {
                        counts.undetermined += 1
                    }
                    CallOutcome::Ok(_) => counts.answered += 1,
                }
                counts.unknown = counts.unknown.saturating_sub(1);
            }
            Body::Note(_) => {}
        }
    }
    by_op.into_iter().map(|(op, counts)| OperationCounts { op: op.to_owned(), ..counts }).collect()
}

/// The operation's row in the table. A local list counts as a watch event.
fn label(op: &Operation) -> &'static str {
    match op {
        Operation::Approve { replaces: Some(_), .. } => "approve, replacing",
        Operation::List { level: Level::Local, .. } => "watch",
        Operation::Validate { level: Level::Local, .. } => "validate, local",
        other => other.name(),
    }
}

fn answered_per_mille(operations: &[OperationCounts]) -> u64 {
    // Gateways' local operations do not depend on the nodes, so they are left out.
    let at_nodes = operations.iter().filter(|counts| !Operation::GATEWAY_LOCAL.contains(&counts.op.as_str()));
    let (total, all) = at_nodes.fold((0, 0), |(total, all), counts| {
        let answered = counts.answered + counts.refused;
        (total + answered, all + answered + counts.unknown + counts.undetermined)
    });
    (1000 * total).checked_div(all).unwrap_or_default()
}

fn sessions(events: &[Event]) -> u64 {
    let ids = events.iter().filter_map(|event| match &event.body {
        Body::Return { outcome: CallOutcome::Ok(answer), .. } => answer.session.as_deref(),
        _ => None,
    });
    ids.collect::<BTreeSet<_>>().len() as u64
}

#[cfg(test)]
mod tests {
    use kindred_check::{Answer, Recorder};

    use super::*;

    /// The outcome of a run with these faults, one answered list and one unanswered list.
    fn outcome(tallies: impl IntoIterator<Item = (Fault, Tally)>) -> Outcome {
        let recorder = Recorder::in_memory(|| 0);
        let op = || Operation::List { account: "a".into(), level: Level::Linearizable };
        let list = recorder.call("reader", op());
        recorder.ok(list, Answer::default());
        drop(recorder.call("reader", op()));
        let stats = RunStats { tallies: tallies.into_iter().collect(), ..RunStats::default() };
        let record = RunRecord { seed: 1, kills_wanted: 3, stats: &stats, error: None };
        Outcome::new(record, &recorder.events())
    }

    #[test]
    fn run_fails_if_a_fault_was_never_injected() {
        let hit = Tally { injected: 1, kills: 1, missed: 0 };
        let all = || Fault::all().map(|fault| (fault, hit));
        let result = outcome(all().filter(|(fault, _)| *fault != Fault::Freeze));
        assert!(!result.ok && result.vacuous.contains(&"no freeze".to_owned()), "{:?}", result.vacuous);
        assert!(!outcome(all()).vacuous.iter().any(|text| text.contains("freeze")));
    }

    #[test]
    fn coverage_gaps_are_reported() {
        let result = outcome([]);
        let missing = result.failure().unwrap();
        for text in ["no answer to unlink", "fewer kills than requested", "no leader change", "power loss"] {
            assert!(missing.contains(text), "{text} in {missing}");
        }
        assert_eq!(result.answered_per_mille, 500, "one of two lists");
        assert!(!missing.contains("no answer to list"), "{missing}");
    }
}
