//! The result of `chaos regions`: each outage's delays, the validation results and the checkers' findings.

use std::time::Duration;

use kindred_check::Event;
use kindred_cli::output::{fields, table};
use serde::Serialize;

use super::life::Verdicts;
use super::loss::Lost;
use crate::chaos::report::Report;

/// The limit for the 99th percentile of the link delay over all outages.
const LINK_GAP_MS_MAX: u64 = 15_000;

#[derive(Default)]
pub(super) struct Played {
    pub(super) wanted: usize,
    pub(super) delays_ms: [u64; 3],
    pub(super) losses: Vec<Lost>,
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
    losses: Vec<Lost>,
    link_gap_ms: Gap,
    unlink_gap_ms: Gap,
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
struct Gap {
    p50: u64,
    p99: u64,
    max: u64,
}

impl Gap {
    fn of(gaps: impl Iterator<Item = u64>) -> Self {
        let mut gaps: Vec<_> = gaps.collect();
        gaps.sort_unstable();
        let rank = |per_cent: usize| {
            let rank = (gaps.len() * per_cent).div_ceil(100);
            gaps.get(rank.saturating_sub(1)).copied().unwrap_or_default()
        };
        Self { p50: rank(50), p99: rank(99), max: rank(100) }
    }

    fn words(self) -> String {
        format!("p50 {} ms, p99 {} ms, max {} ms", self.p50, self.p99, self.max)
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Outcome {
    /// Checks the history and combines the findings with the run's measurements.
    pub(super) fn new(played: Played, events: &[Event]) -> Self {
        let report = kindred_check::judge(events);
        let mut outcome = Self {
            ok: false,
            delays_ms: played.delays_ms,
            link_gap_ms: Gap::of(played.losses.iter().map(|lost| lost.link_gap_ms)),
            unlink_gap_ms: Gap::of(played.losses.iter().map(|lost| lost.unlink_gap_ms)),
            losses: played.losses,
            validations: played.verdicts.asked,
            validations_unanswered: played.verdicts.unanswered,
            validation_gap_ms: ms(played.verdicts.gap),
            packets_lost: played.packets.1,
            complaints: played.error.into_iter().collect(),
            report: played.report.with_checks(report),
        };
        let wrong = [
            (!outcome.report.violations.is_empty(), "the history violates a guarantee"),
            (!outcome.report.panics.is_empty(), "a node panicked"),
            (outcome.validations_unanswered > 0, "a live session failed a validation"),
            (outcome.link_gap_ms.p99 > LINK_GAP_MS_MAX, "links waited too long"),
            (outcome.losses.len() < played.wanted, "fewer outages than requested"),
            (outcome.validations == 0, "no session was validated"),
            (played.packets.0 == 0, "traffic between nodes bypassed the WAN emulator"),
        ];
        outcome.complaints.extend(wrong.into_iter().filter(|(is_so, _)| *is_so).map(|(_, text)| text.to_owned()));
        outcome.ok = outcome.complaints.is_empty();
        outcome
    }

    /// Returns why the run failed, if it did.
    pub(super) fn complaint(&self) -> Option<String> {
        (!self.ok).then(|| self.complaints.join("; "))
    }

    pub(super) fn table(&self) -> String {
        let mut losses = table(&["region", "outage", "link wait (ms)", "unlink wait (ms)"]);
        for lost in &self.losses {
            let (link, unlink) = (lost.link_gap_ms.to_string(), lost.unlink_gap_ms.to_string());
            losses.add_row([lost.region, lost.how.words(), &link, &unlink]);
        }
        let [first, second, third] = self.delays_ms;
        let text = format!(
            "{losses}\n\n{}",
            fields(&[
                ("one-way delays", format!("{first}, {second} and {third} ms")),
                ("longest link wait per outage", self.link_gap_ms.words()),
                ("longest unlink wait per outage", self.unlink_gap_ms.words()),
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
    use crate::chaos::regions::loss::How;

    fn outcome(link_gap_ms: u64, verdicts: Verdicts) -> Outcome {
        let lost = Lost { region: "boston", how: How::Deaf, link_gap_ms, unlink_gap_ms: 1 };
        let played = Played {
            wanted: 1,
            delays_ms: [1, 2, 3],
            losses: vec![lost],
            verdicts,
            packets: (1, 0),
            report: Report::default(),
            error: None,
        };
        Outcome::new(played, &[])
    }

    #[test]
    fn a_session_that_was_not_valid_once_or_a_link_that_waited_too_long_is_no_success() {
        let good = Verdicts { asked: 9, ..Verdicts::default() };
        assert_eq!(outcome(LINK_GAP_MS_MAX, good).complaint(), None);
        assert!(outcome(LINK_GAP_MS_MAX + 1, good).complaint().unwrap().contains("links waited"));
        let doubtful = Verdicts { unanswered: 1, ..good };
        assert!(outcome(1, doubtful).complaint().unwrap().contains("failed a validation"));
        assert!(outcome(1, Verdicts::default()).complaint().unwrap().contains("no session was validated"));
    }

    #[test]
    fn the_99th_percentile_of_twenty_is_the_longest() {
        let gap = Gap::of((1..=20).rev());
        assert_eq!(gap, Gap { p50: 10, p99: 20, max: 20 });
        assert_eq!(Gap::of((1..=200).rev()).p99, 198);
        assert_eq!(Gap::of(std::iter::empty()), Gap::default());
    }
}
