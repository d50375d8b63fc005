//! A watch never stays silent on a replica that is cut off (I46).
//!
//! Once any client has seen a version that a watcher lacks, the watcher's node must send it an event or an error within
//! a bounded time. A pause extends the bound by its length, and no other fault does.

use crate::Violation;
use crate::timeline::Timeline;
use crate::timeline::watch_waits::{TRANSIT_MAX_US, waits};

pub const NAME: &str = "watch_silent";

/// A node may need 10 s for the two reads that it began before the change, and by then the shard's monitor has noticed
/// the lag. The watch then waits up to 5 s for its turn to poll, 1.5 s for a replica on another node, and 15 s for the
/// leader.
const SILENCE_MAX_US: u64 = 32_000_000 + TRANSIT_MAX_US;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for wait in waits(timeline) {
        let Some(newer) = wait.newer else { continue };
        let from_us = newer.done_us.max(wait.op.called_us);
        if timeline.judges(NAME, wait.is_excused(timeline)) && wait.outlasts(timeline, from_us, SILENCE_MAX_US) {
            let client = wait.op.client;
            let version = wait.version;
            let silent_ms = (wait.op.done_us - from_us) / 1_000;
            let text =
                format!("{client} heard nothing for {silent_ms} ms, although its version {version} was outdated");
            found.push(Violation::new(NAME, wait.account, text, [newer.id, wait.op.id]));
        }
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{Operation, Outcome};

    fn watch(history: &mut HistoryBuilder) -> u64 {
        history.call("a/long watch", Operation::Watch { account: "a".into(), from: 3 })
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn silence_counts_from_the_change() {
        for (silent_us, expected) in [(SILENCE_MAX_US - 1_000, &NONE[..]), (SILENCE_MAX_US, &["watch_silent a"][..])] {
            let mut history = HistoryBuilder::base();
            let wait = watch(&mut history);
            history.fault("partition");
            history.advance(SILENCE_MAX_US);
            history.end("s2", "r2", 4);
            history.advance(silent_us);
            assert_eq!(findings(check, &history), NONE, "without a return, the connection may have been lost");
            history.ret(wait, Outcome::Unknown);
            assert_eq!(findings(check, &history), expected);
        }
    }

    #[test]
    fn silence_counts_from_the_start_of_a_later_watch() {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        history.advance(SILENCE_MAX_US);
        let wait = watch(&mut history);
        history.advance(SILENCE_MAX_US - 1_000);
        history.ret(wait, Outcome::Unknown);
        assert_passes(check, &history);
    }
}
