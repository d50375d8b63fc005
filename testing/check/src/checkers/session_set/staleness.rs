//! A local read is no staler than the age that it reports.
//!
//! A `validate` with an age of `a` must show every version of its account, and every log entry of its shard, that any
//! client had seen `a` before the call. A follower cannot know how long an append took to reach it, so the age omits
//! that time. The checker allows for it: the bound in the [`TRANSIT`] steps, plus any pause in which appends may have
//! queued up. It skips a history without such a step, because a real process can stall without a note.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::Note;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "staler_than_reported";

/// Name of the step whose `ms` bounds the transit time of a message from then on.
pub const TRANSIT: &str = "transit";

/// A sequence of states, whose numbers only grow.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Sequence<'a> {
    SetVersion(&'a str),
    LogIndex(u32),
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut replies: Vec<&Op<'_>> = timeline.operations.iter().filter(|op| op.answer().is_some()).collect();
    replies.sort_by_key(|op| op.done);
    // Per sequence, each reply that showed a higher number than all before it.
    let mut highs: BTreeMap<Sequence<'_>, Vec<(u64, &Op<'_>)>> = BTreeMap::new();
    let mut found = Vec::new();
    for op in replies {
        for (sequence, number) in numbers(op) {
            let highs = highs.entry(sequence).or_default();
            match highs.get(highs.partition_point(|(high, _)| *high <= number)) {
                Some((newer, first)) => found.extend(check_age(timeline, number, op, *newer, first, sequence)),
                None if highs.last().is_none_or(|(high, _)| *high < number) => highs.push((number, op)),
                None => {}
            }
        }
    }
    found
}

fn numbers<'a>(op: &Op<'a>) -> Vec<(Sequence<'a>, u64)> {
    let Some(answer) = op.answer() else { return Vec::new() };
    let version = op.account.map(Sequence::SetVersion).zip(answer.set_version);
    version.into_iter().chain(answer.shard.map(Sequence::LogIndex).zip(answer.log_index)).collect()
}

/// Checks a read that showed state `number` against the first reply that showed a `newer` one.
fn check_age(
    timeline: &Timeline<'_>,
    number: u64,
    read: &Op<'_>,
    newer: u64,
    first: &Op<'_>,
    sequence: Sequence<'_>,
) -> Option<Violation> {
    let age_ms = read.answer()?.age_ms?;
    let current_us = read.called_us.checked_sub(age_ms.saturating_mul(1_000))?;
    let excess_us = current_us.checked_sub(first.done_us)?;
    if excess_us <= transit_us(timeline, current_us, read)? || timeline.has_recovery(first.call, read.done?) {
        return None;
    }
    let (subject, what) = match sequence {
        Sequence::SetVersion(account) => (account.to_owned(), "version"),
        Sequence::LogIndex(shard) => (format!("shard {shard}"), "log index"),
    };
    let text = format!(
        "{} read {what} {number} of {subject} with an age of {age_ms} ms, but {newer} was seen {} ms before the call",
        read.client,
        (read.called_us - first.done_us) / 1_000
    );
    Some(Violation::new(NAME, &subject, text, [first.id, read.id]))
}

/// The longest transit of an append that arrived between `from_us` and the reply to `read`. `None` if it is unbounded.
fn transit_us(timeline: &Timeline<'_>, from_us: u64, read: &Op<'_>) -> Option<u64> {
    let notes = || timeline.notes.iter().take_while(|(at_us, ..)| *at_us <= read.done_us);
    let bounds = notes().filter_map(|(.., note)| match note {
        Note::Step { name, ms } if name == TRANSIT => Some(ms.saturating_mul(1_000)),
        _ => None,
    });
    let bound_us = bounds.max()?;
    let (mut frozen, mut paused_us) = (BTreeMap::new(), 0);
    for (at_us, _, note) in notes() {
        match note {
            Note::Freeze { node } => _ = frozen.entry(node).or_insert(*at_us),
            Note::Thaw { node } => {
                let since_us = frozen.remove(node).filter(|_| at_us.saturating_add(bound_us) >= from_us);
                paused_us += since_us.map_or(0, |since_us| at_us - since_us);
            }
            _ => {}
        }
    }
    Some(bound_us.saturating_add(paused_us))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Level, Operation};

    fn read(history: &mut HistoryBuilder, (version, log_index): (u64, u64), age_ms: u64) {
        let op = Operation::Validate { account: "a".into(), session: "s1".into(), level: Level::Local, token: None };
        let (set_version, log_index, age_ms) = (Some(version), Some(log_index), Some(age_ms));
        history.ok("gateway", op, Answer { set_version, shard: Some(200), log_index, age_ms, ..Answer::default() });
    }

    /// Version 3 and log index 20 are seen, and `between` takes 4 s. Then a read shows `state`.
    fn read_later(state: (u64, u64), age_ms: u64, between: impl Fn(&mut HistoryBuilder)) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.note(Note::Step { name: TRANSIT.into(), ms: 500 });
        read(&mut history, (3, 20), 0);
        between(&mut history);
        read(&mut history, state, age_ms);
        findings(check, &history)
    }

    fn wait(history: &mut HistoryBuilder) {
        history.advance(4_000_000);
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn age_must_cover_every_missed_version_and_entry() {
        assert_eq!(read_later((3, 20), 0, wait), NONE, "nothing was missed");
        assert_eq!(read_later((2, 19), 3_600, wait), NONE, "the append was in transit");
        assert_eq!(read_later((2, 20), 3_400, wait), ["staler_than_reported a"]);
        assert_eq!(read_later((3, 19), 2_000, wait), ["staler_than_reported shard 200"]);
    }

    #[test]
    fn pause_excuses_only_the_appends_that_it_delayed() {
        let pause = |history: &mut HistoryBuilder| {
            history.note(Note::Freeze { node: "n1".into() });
            wait(history);
            history.note(Note::Thaw { node: "n1".into() });
        };
        assert_eq!(read_later((2, 20), 0, pause), NONE);
        let earlier = |history: &mut HistoryBuilder| {
            pause(history);
            history.advance(600_000);
        };
        assert_eq!(read_later((2, 20), 0, earlier), ["staler_than_reported a"]);
    }

    #[test]
    fn history_without_a_transit_bound_is_skipped() {
        let mut history = HistoryBuilder::base();
        wait(&mut history);
        read(&mut history, (2, 19), 0);
        assert_passes(check, &history);
    }
}
