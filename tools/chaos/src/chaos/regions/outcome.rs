//! How a run ends: each loss and what it cost, what gateways were told meanwhile, and what the checkers say of the history.

use std::time::Duration;

use kindred_check::Event;
use kindred_cli::output::{fields, table};
use serde::Serialize;

use super::life::Verdicts;
use super::loss::Lost;
use crate::chaos::report::Report;

/// No link may wait for longer, at the 99th percentile of all losses.
const LINK_GAP_MS_MAX: u64 = 15_000;

/// What was played.
#[derive(Default)]
pub(super) struct Played {
    pub(super) wanted: usize,
    pub(super) delays_ms: [u64; 3],
    pub(super) losses: Vec<Lost>,
    pub(super) verdicts: Verdicts,
    /// Packets that came over the way where fewest did, and those that were lost on all.
    pub(super) packets: (u64, u64),
    pub(super) report: Report,
    pub(super) error: Option<String>,
}

/// The line of `--output json`.
#[derive(Debug, Serialize)]
pub(super) struct Outcome {
    /// Everything was kept, and enough happened to say so.
    ok: bool,
    /// One way between the first region and the second, the second and the third, the third and the first.
    delays_ms: [u64; 3],
    losses: Vec<Lost>,
    link_gap_ms: Gap,
    unlink_gap_ms: Gap,
    /// Questions about sessions that were there all the time: to the node of each region that lived, and to a gateway that judges by itself.
    validations: u64,
    validations_unanswered: u64,
    validation_gap_ms: u64,
    packets_lost: u64,
    /// What is wrong, all of it.
    complaints: Vec<String>,
    #[serde(flatten)]
    report: Report,
}

/// Over all losses, by nearest rank.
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
        format!("{} ms, p99 {} ms, longest {} ms", self.p50, self.p99, self.max)
    }
}

fn ms(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

impl Outcome {
    /// The verdict on a run and its history.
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
            (!outcome.report.violations.is_empty(), "a promise was broken"),
            (!outcome.report.panics.is_empty(), "a node panicked"),
            (outcome.validations_unanswered > 0, "a session that is there was not found valid at once"),
            (outcome.link_gap_ms.p99 > LINK_GAP_MS_MAX, "links waited for too long"),
            (outcome.losses.len() < played.wanted, "fewer regions were lost than asked for"),
            (outcome.validations == 0, "nobody was validated"),
            (played.packets.0 == 0, "the nodes do not talk over the ways that are held back"),
        ];
        outcome.complaints.extend(wrong.into_iter().filter(|(is_so, _)| *is_so).map(|(_, text)| text.to_owned()));
        outcome.ok = outcome.complaints.is_empty();
        outcome
    }

    /// Why the run is no success.
    pub(super) fn complaint(&self) -> Option<String> {
        (!self.ok).then(|| self.complaints.join("; "))
    }

    /// For people.
    pub(super) fn table(&self) -> String {
        let mut losses = table(&["region", "was", "link waited, ms", "unlink waited, ms"]);
        for lost in &self.losses {
            let (link, unlink) = (lost.link_gap_ms.to_string(), lost.unlink_gap_ms.to_string());
            losses.add_row([lost.region, lost.how.words(), &link, &unlink]);
        }
        let [first, second, third] = self.delays_ms;
        let text = format!(
            "{losses}\n\n{}",
            fields(&[
                ("one way between regions", format!("{first}, {second} and {third} ms")),
                ("longest wait for a link, median", self.link_gap_ms.words()),
                ("for the primary's unlink", self.unlink_gap_ms.words()),
                ("validations", format!("{}, unanswered {}", self.validations, self.validations_unanswered)),
                ("longest without a verdict", format!("{} ms", self.validation_gap_ms)),
                ("links completed", format!("{} of {}", self.report.links_completed, self.report.links_attempted)),
                ("siblings lost", self.report.siblings_lost.to_string()),
                ("violations in all", self.report.violations.len().to_string()),
                ("panics of nodes", self.report.panics.len().to_string()),
                ("longest that this process stood still", format!("{} ms", self.report.stood_still_ms)),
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
        assert!(outcome(1, doubtful).complaint().unwrap().contains("not found valid"));
        assert!(outcome(1, Verdicts::default()).complaint().unwrap().contains("nobody was validated"));
    }

    #[test]
    fn the_99th_percentile_of_twenty_is_the_longest() {
        let gap = Gap::of((1..=20).rev());
        assert_eq!(gap, Gap { p50: 10, p99: 20, max: 20 });
        assert_eq!(Gap::of((1..=200).rev()).p99, 198);
        assert_eq!(Gap::of(std::iter::empty()), Gap::default());
    }
}
