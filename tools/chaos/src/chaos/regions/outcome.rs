//! The result of `chaos regions`: each outage's delays, the validation results and the checkers' findings.

use kindred_check::Event;
use kindred_process::output::{fields, table};
use serde::Serialize;

use super::outage::Outage;
use super::workload::Verdicts;
use crate::chaos::report::Report;
use crate::harness::millis;

/// The limit for the 99th percentile of the link delay over all outages.
const LINK_GAP_MS_MAX: u64 = 15_000;

#[derive(Default)]
pub(super) struct RunRecord {
    pub(super) wanted: usize,
    pub(super) delays_ms: [u64; 3],
    pub(super) losses: Vec<Outage>,
    pub(super) verdicts: Verdicts,
    /// Packets forwarded on the least used path, and packets dropped on all paths.
    pub(super) packets: (u64, u64),
    pub(super) report: Report,
    pub(super) error: Option<String>,
}

/// The result, as printed by `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    /// No check failed and coverage is complete.
    ok: bool,
    /// One-way delays between regions 1 and 2, 2 and 3, and 3 and 1.
    delays_ms: [u64; 3],
    losses: Vec<Outage>,
    link_gap_ms: Percentiles,
    unlink_gap_ms: Percentiles,
    /// Validations of permanently live sessions, at every running node and locally at a gateway.
    validations: u64,
    validations_unanswered: u64,
    validation_gap_ms: u64,
    packets_lost: u64,
    /// Every reason why the run failed.
    complaints: Vec<String>,
    #[serde(flatten)]
    report: Report,
}

/// Nearest-rank percentiles over all outages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize)]
struct Percentiles {
    p50: u64,
    p99: u64,
    max: u64,
}

impl Percentiles {
    fn of(gaps: impl Iterator<Item = u64>) -> Self {
        let mut gaps: Vec<_> = gaps.collect();
        gaps.sort_unstable();
        let rank = |per_cent: usize| {
            let rank = (gaps.len() * per_cent).div_ceil(100);
            gaps.get(rank.saturating_sub(1)).copied().unwrap_or_default()
        };
        Self { p50: rank(50), p99: rank(99), max: rank(100) }
    }

    fn summary(self) -> String {
        format!("p50 {} ms, p99 {} ms, max {} ms", self.p50, self.p99, self.max)
    }
}

impl Outcome {
    pub(super) fn new(record: RunRecord, events: &[Event]) -> Self {
        let report = kindred_check::check_history(events);
        let mut outcome = Self {
            ok: false,
            delays_ms: record.delays_ms,
            link_gap_ms: Percentiles::of(record.losses.iter().map(|outage| outage.link_gap_ms)),
            unlink_gap_ms: Percentiles::of(record.losses.iter().map(|outage| outage.unlink_gap_ms)),
            losses: record.losses,
            validations: record.verdicts.total,
            validations_unanswered: record.verdicts.unanswered,
            validation_gap_ms: millis(record.verdicts.gap),
            packets_lost: record.packets.1,
            complaints: record.error.into_iter().collect(),
            report: record.report.with_checks(report),
        };
        let conditions = [
            (!outcome.report.violations.is_empty(), "the history violates a guarantee"),
            (!outcome.report.panics.is_empty(), "a node panicked"),
            (outcome.validations_unanswered > 0, "a live session failed a validation"),
            (outcome.link_gap_ms.p99 > LINK_GAP_MS_MAX, "links waited too long"),
            (outcome.losses.len() < record.wanted, "fewer outages than requested"),
            (outcome.validations == 0, "no session was validated"),
            (record.packets.0 == 0, "traffic between nodes bypassed the WAN emulator"),
        ];
        outcome
            .complaints
            .extend(conditions.into_iter().filter(|(has_failed, _)| *has_failed).map(|(_, text)| text.to_owned()));
        outcome.ok = outcome.complaints.is_empty();
        outcome
    }

    pub(super) fn failure(&self) -> Option<String> {
        (!self.ok).then(|| self.complaints.join("; "))
    }

    pub(super) fn table(&self) -> String {
        let mut losses = table(&["region", "outage", "link wait (ms)", "unlink wait (ms)"]);
        for outage in &self.losses {
            let link = outage.link_gap_ms.to_string();
            let unlink = outage.unlink_gap_ms.to_string();
            losses.add_row([outage.region, outage.how.label(), &link, &unlink]);
        }
        let [first, second, third] = self.delays_ms;
        let text = format!(
            "{losses}\n\n{}",
            fields(&[
                ("one-way delays", format!("{first}, {second} and {third} ms")),
                ("longest link wait per outage", self.link_gap_ms.summary()),
                ("longest unlink wait per outage", self.unlink_gap_ms.summary()),
                ("validations", format!("{} ({} unanswered)", self.validations, self.validations_unanswered)),
                ("longest validation gap", format!("{} ms", self.validation_gap_ms)),
                ("links completed", format!("{} of {}", self.report.links_completed, self.report.links_attempted)),
                ("siblings lost", self.report.siblings_lost.to_string()),
                ("total violations", self.report.violations.len().to_string()),
                ("node panics", self.report.panics.len().to_string()),
                ("longest stall of the test client", format!("{} ms", self.report.stood_still_ms)),
                ("took", format!("{} s", self.report.duration_ms / 1_000)),
            ])
        );
        text + &self.report.violation_lines()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::chaos::regions::outage::OutageKind;

    fn outcome(link_gap_ms: u64, verdicts: Verdicts) -> Outcome {
        let outage = Outage { region: "boston", how: OutageKind::Deaf, link_gap_ms, unlink_gap_ms: 1 };
        let record = RunRecord {
            wanted: 1,
            delays_ms: [1, 2, 3],
            losses: vec![outage],
            verdicts,
            packets: (1, 0),
            report: Report::default(),
            error: None,
        };
        Outcome::new(record, &[])
    }

    #[test]
    fn failed_validation_or_slow_link_fails_the_run() {
        let good = Verdicts { total: 9, ..Verdicts::default() };
        assert_eq!(outcome(LINK_GAP_MS_MAX, good).failure(), None);
        assert!(outcome(LINK_GAP_MS_MAX + 1, good).failure().unwrap().contains("links waited"));
        let with_failure = Verdicts { unanswered: 1, ..good };
        assert!(outcome(1, with_failure).failure().unwrap().contains("failed a validation"));
        assert!(outcome(1, Verdicts::default()).failure().unwrap().contains("no session was validated"));
    }

    #[test]
    fn percentiles_use_the_nearest_rank() {
        let gap = Percentiles::of((1..=20).rev());
        assert_eq!(gap, Percentiles { p50: 10, p99: 20, max: 20 });
        assert_eq!(Percentiles::of((1..=200).rev()).p99, 198);
        assert_eq!(Percentiles::of(std::iter::empty()), Percentiles::default());
    }
}
