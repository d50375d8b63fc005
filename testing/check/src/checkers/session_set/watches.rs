//! A watch has no gaps and never goes backwards (I5, L2).
//!
//! Each change increments the version by one, removes only present sessions and adds only absent ones. A heartbeat
//! repeats the last version, and nothing follows a deletion. The other checkers compare the sets derived from a watch
//! with all other sets.

use crate::Violation;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "watch_gaps";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let events = timeline.operations.iter().filter_map(Op::answer).flat_map(|answer| &answer.told);
    events.for_each(|_| timeline.judge(NAME));
    let gaps = timeline.gaps.iter().map(|gap| {
        let op = &timeline.operations[gap.op];
        let account = op.account.unwrap_or_default();
        let text = format!("watch of account {account} by {}: {}", op.client, gap.text);
        Violation::new(NAME, account, text, [op.id])
    });
    gaps.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::session_set::{siblings, tombstones, versions};
    use crate::checkers::testing::*;
    use crate::history::{Answer, Operation, SetMember, WatchEvent};

    fn member(id: &str) -> SetMember {
        SetMember { id: id.into(), seq: id[1..].parse().ok() }
    }

    fn change(set_version: u64, added: &[&str], ended: &[(&str, &str)]) -> WatchEvent {
        let ended =
            ended.iter().map(|(session, command)| HistoryBuilder::tombstone(session, command, set_version)).collect();
        WatchEvent::Change { set_version, added: added.iter().map(|id| member(id)).collect(), ended }
    }

    fn snapshot(set_version: u64, sessions: &[&str]) -> WatchEvent {
        WatchEvent::Snapshot { set_version, sessions: sessions.iter().map(|id| member(id)).collect() }
    }

    fn deliver(history: &mut HistoryBuilder, from: u64, told: Vec<WatchEvent>) {
        let op = Operation::Watch { account: "a".into(), from };
        history.ok("web3", op, Answer { told, ..Answer::default() });
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn fresh_and_resumed_watches_pass() {
        let mut history = HistoryBuilder::base();
        deliver(&mut history, 0, vec![change(1, &["s1"], &[]), change(2, &["s2"], &[])]);
        deliver(&mut history, 2, vec![change(3, &["s3"], &[]), WatchEvent::Same { set_version: 3 }]);
        history.end("s2", "r2", 4);
        deliver(&mut history, 3, vec![change(4, &[], &[("s2", "r2")])]);
        deliver(&mut history, 0, vec![snapshot(4, &["s1", "s3"])]);
        for check in [check, siblings::check, tombstones::check, versions::check] {
            assert_passes(check, &history);
        }
    }

    #[test]
    fn skipped_repeated_and_stale_events_are_gaps() {
        let cases = [
            (1, vec![change(3, &["s3"], &[])]),
            (3, vec![change(3, &["s3"], &[])]),
            (3, vec![snapshot(2, &["s1", "s2"])]),
            (3, vec![WatchEvent::Same { set_version: 2 }]),
            (3, vec![change(4, &[], &[])]),
            (0, vec![snapshot(3, &["s1", "s2", "s3"]), change(4, &["s3"], &[])]),
            (0, vec![snapshot(3, &["s1", "s2", "s3"]), change(4, &[], &[("s4", "r4")])]),
            (3, vec![WatchEvent::Deleted { set_version: 4 }, change(5, &["s5"], &[])]),
        ];
        for (number, (from, told)) in cases.into_iter().enumerate() {
            let mut history = HistoryBuilder::base();
            if from > 0 {
                deliver(&mut history, 0, vec![snapshot(3, &["s1", "s2", "s3"])]);
            }
            deliver(&mut history, from, told);
            assert_eq!(findings(check, &history), ["watch_gaps a"], "case {number}");
        }
    }

    #[test]
    fn watched_sets_are_compared_with_other_sets() {
        let mut history = HistoryBuilder::base();
        deliver(&mut history, 0, vec![change(1, &["s1"], &[]), change(2, &["s2"], &[]), change(3, &["s4"], &[])]);
        assert_eq!(findings(versions::check, &history), ["version_conflicts a@3"]);
    }
}
