//! A watch never claims freshness on a replica that is cut off (I46).
//!
//! An event that repeats the watcher's version says that there is no newer one. No client may have seen a newer one
//! long before. A pause extends the bound by its length, and no other fault does.

use crate::Violation;
use crate::history::WatchEvent;
use crate::timeline::Timeline;
use crate::timeline::watch_waits::{TRANSIT_MAX_US, waits};

pub const NAME: &str = "stale_heartbeat";

/// A node reads the account and then its requests to link, and each read may take 5 s. A read of the nearest replica is
/// no older than that: 2 s of age, and 1.5 s for a replica on another node.
const AGE_MAX_US: u64 = 10_000_000 + TRANSIT_MAX_US;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for wait in waits(timeline) {
        if wait.op.answer().is_some_and(|answer| matches!(answer.told[..], [WatchEvent::Same { .. }]))
            && timeline.judges(NAME, wait.is_excused(timeline))
            && let Some(newer) = wait.newer.filter(|newer| wait.outlasts(timeline, newer.done_us, AGE_MAX_US))
        {
            let client = wait.op.client;
            let version = wait.version;
            let age_ms = (wait.op.done_us - newer.done_us) / 1_000;
            let text = format!("{client} was told that version {version} is current, {age_ms} ms after a later one");
            found.push(Violation::new(NAME, wait.account, text, [newer.id, wait.op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Answer, Note, Operation};

    const STALE: [&str; 1] = ["stale_heartbeat a"];

    /// Version 4 is acknowledged. After `between`, the client gets a heartbeat with `set_version`.
    fn heartbeat(client: &str, set_version: u64, between: impl Fn(&mut HistoryBuilder)) -> Vec<String> {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        between(&mut history);
        let answer = Answer { told: vec![WatchEvent::Same { set_version }], ..Answer::default() };
        history.ok(client, Operation::Watch { account: "a".into(), from: set_version }, answer);
        findings(check, &history)
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn heartbeat_may_omit_only_a_recent_change() {
        let cut_off_for = |us| {
            move |history: &mut HistoryBuilder| {
                history.fault("partition");
                history.advance(us);
            }
        };
        assert_eq!(heartbeat("a/long watch", 3, cut_off_for(AGE_MAX_US - 1_000)), NONE);
        assert_eq!(heartbeat("a/long watch", 3, cut_off_for(AGE_MAX_US)), STALE);
        assert_eq!(heartbeat("a/long watch", 4, cut_off_for(AGE_MAX_US)), NONE, "it omits nothing");
        assert_eq!(heartbeat("a/slow reader", 3, cut_off_for(AGE_MAX_US)), NONE, "it may have waited in a buffer");
    }

    #[test]
    fn pause_extends_the_bound_by_its_length() {
        let running_for = |us| {
            move |history: &mut HistoryBuilder| {
                history.note(Note::Freeze { node: "n1".into() });
                history.advance(5 * AGE_MAX_US);
                history.note(Note::Thaw { node: "n1".into() });
                history.advance(us);
            }
        };
        assert_eq!(heartbeat("a/long watch", 3, running_for(AGE_MAX_US - 1_000)), NONE);
        assert_eq!(heartbeat("a/long watch", 3, running_for(AGE_MAX_US)), STALE);
    }

    #[test]
    fn change_before_a_disaster_recovery_is_excused() {
        let recover = |history: &mut HistoryBuilder| {
            history.note(Note::Recovered { shard: 100, node: "n1".into(), log_index: 103, accounts: Vec::new() });
            history.advance(AGE_MAX_US);
        };
        assert_eq!(heartbeat("a/long watch", 3, recover), NONE);
    }
}
