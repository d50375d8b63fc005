//! A local read is no staler than the age that it reports.
//!
//! A `validate` with an age of `a` must show every version of its account, and every log entry of its shard, that any
//! client had seen `a` before the call. No fault excuses it.

use std::collections::BTreeMap;

use crate::Violation;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "staler_than_reported";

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
        let is_recovered = |first: &Op<'_>| timeline.has_recovery(first.call, op.done.unwrap_or(Position::MAX));
        for (sequence, number) in numbers(op) {
            let highs = highs.entry(sequence).or_default();
            match highs.get(highs.partition_point(|(high, _)| *high <= number)) {
                Some(_) if op.answer().is_none_or(|answer| answer.age_ms.is_none()) => {}
                Some((_, first)) if !timeline.judges(NAME, is_recovered(first)) => {}
                Some((newer, first)) => found.extend(check_age(number, op, *newer, first, sequence)),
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
fn check_age(number: u64, read: &Op<'_>, newer: u64, first: &Op<'_>, sequence: Sequence<'_>) -> Option<Violation> {
    let age_ms = read.answer()?.age_ms?;
    if read.called_us <= first.done_us.saturating_add(age_ms.saturating_mul(1_000)) {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Note;
    use crate::history::{Answer, Level, Operation};

    fn read(history: &mut HistoryBuilder, (version, log_index): (u64, u64), age_ms: u64) {
        let op = Operation::Validate { account: "a".into(), session: "s1".into(), level: Level::Local, token: None };
        let set_version = Some(version);
        let log_index = Some(log_index);
        let age_ms = Some(age_ms);
        history.ok("gateway", op, Answer { set_version, shard: Some(200), log_index, age_ms, ..Answer::default() });
    }

    /// Version 3 and log index 20 are seen, and `between` takes 4 s. Then a read shows `state`.
    fn read_later(state: (u64, u64), age_ms: u64, between: impl Fn(&mut HistoryBuilder)) -> Vec<String> {
        let mut history = HistoryBuilder::base();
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
        assert_eq!(read_later((2, 19), 4_100, wait), NONE, "the age covers it");
        assert_eq!(read_later((2, 20), 3_990, wait), ["staler_than_reported a"]);
        assert_eq!(read_later((3, 19), 2_000, wait), ["staler_than_reported shard 200"]);
    }

    #[test]
    fn pause_is_no_excuse() {
        let pause = |history: &mut HistoryBuilder| {
            history.note(Note::Freeze { node: "n1".into() });
            wait(history);
            history.note(Note::Thaw { node: "n1".into() });
        };
        assert_eq!(read_later((2, 20), 0, pause), ["staler_than_reported a"]);
    }
}
