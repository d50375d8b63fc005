//! The revocation feed delivers each revocation once, in the order of its shard's log, and in time (P4, L2).
//!
//! Snapshots may repeat revocations. The time bound applies in fault-free periods only: a waiting gateway must have a
//! revocation 10 s after the session ended or the period began, whichever is later.

use std::collections::BTreeMap;

use crate::calm::calm;
use crate::history::Operation;
use crate::report::Violation;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "revocations";

const TOLD_WITHIN_US: u64 = 10_000_000;

/// A gateway that follows the feed.
#[derive(Default)]
struct Follower<'t> {
    /// When it received each session's revocation, in µs.
    told: BTreeMap<&'t str, u64>,
    /// Log index of the latest revocation, by shard.
    latest: BTreeMap<u32, u64>,
    /// The intervals in which it waited for events. A call without a reply never ends.
    waits: Vec<(u64, u64)>,
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut followers: BTreeMap<&str, Follower<'_>> = BTreeMap::new();
    let mut found = Vec::new();
    for op in timeline.operations.iter().filter(|op| matches!(op.op, Operation::Revocations)) {
        followers.entry(op.client).or_default().hear(op, &mut found);
    }
    if !followers.is_empty() {
        left_out(timeline, &followers, &mut found);
    }
    found
}

fn left_out(timeline: &Timeline<'_>, followers: &BTreeMap<&str, Follower<'_>>, found: &mut Vec<Violation>) {
    let (calm, ends) = (calm(timeline), timeline.ends());
    for (name, follower) in followers {
        let began_us = follower.waits.first().map_or(0, |(from_us, _)| *from_us);
        for (session, (told_by, at_us)) in &ends {
            let told_us = follower.told.get(session).copied().unwrap_or(u64::MAX);
            let is_missed = calm.iter().any(|calm| {
                let due_us = calm.from_us.max(*at_us).max(began_us) + TOLD_WITHIN_US;
                due_us < calm.until_us && due_us < told_us && follower.is_waiting(due_us)
            });
            if is_missed {
                let text = format!("{name} did not receive the revocation of session {session} in time");
                found.push(Violation::new(NAME, session, text, [*told_by]));
            }
        }
    }
}

impl<'t> Follower<'t> {
    fn hear(&mut self, op: &'t Op<'_>, found: &mut Vec<Violation>) {
        self.waits.push((op.called_us, op.done.map_or(u64::MAX, |_| op.done_us)));
        let Some(answer) = op.answer() else { return };
        for tombstone in &answer.tombstones {
            let is_news = !self.told.contains_key(tombstone.session.as_str());
            self.told.entry(&tombstone.session).or_insert(op.done_us);
            if answer.snapshot {
                continue;
            }
            let latest = self.latest.entry(answer.shard.unwrap_or_default()).or_default();
            let how = match is_news {
                true if tombstone.log_index >= *latest => None,
                true => Some("out of order"),
                false => Some("twice"),
            };
            if let Some(how) = how {
                let (session, at) = (&tombstone.session, tombstone.log_index);
                let text = format!("{} received the revocation of {session} {how}, at log index {at} after {latest}", op.client);
                found.push(Violation::new(NAME, session, text, [op.id]));
            }
            *latest = tombstone.log_index;
        }
    }

    fn is_waiting(&self, at_us: u64) -> bool {
        self.waits.iter().any(|(from_us, until_us)| (*from_us..=*until_us).contains(&at_us))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::{found, passes_good};
    use crate::history::{Answer, Body, Outcome};
    use crate::story::Story;

    /// s2 and s3 have ended, at 104 and 105.
    fn ended() -> Story {
        let mut story = Story::family();
        story.ok("phone", Story::unlink("s2", "r2"), Story::ended(&[("s2", "r2", 4)]));
        story.ok("phone", Story::unlink("s3", "r3"), Story::ended(&[("s3", "r3", 5)]));
        story
    }

    #[test]
    fn a_good_history_passes() {
        passes_good(check);
    }

    #[test]
    fn each_end_is_told_once_and_in_order() {
        let mut story = ended();
        story.revoked(&[("s2", 104), ("s3", 105)]);
        assert_eq!(found(check, &story), Vec::<String>::new());
        story.revoked(&[("s3", 105)]);
        assert_eq!(found(check, &story), ["revocations s3"]);
        let mut story = ended();
        story.revoked(&[("s3", 105), ("s2", 104)]);
        assert_eq!(found(check, &story), ["revocations s2"]);
    }

    #[test]
    fn a_snapshot_may_repeat_what_was_told() {
        let mut story = ended();
        story.revoked(&[("s2", 104)]);
        story.revoked(&[("s2", 104), ("s3", 105)]);
        let last = story.events.iter_mut().next_back().map(|event| &mut event.body);
        let Some(Body::Return { outcome: Outcome::Ok(answer), .. }) = last else { panic!("expected a reply") };
        **answer = Answer { snapshot: true, ..(**answer).clone() };
        assert_eq!(found(check, &story), Vec::<String>::new());
    }

    #[test]
    fn whoever_waits_is_told_within_its_time() {
        let mut story = ended();
        story.revoked(&[("s2", 104)]);
        story.serve();
        story.call("feed", Operation::Revocations);
        story.pass(TOLD_WITHIN_US - 20);
        assert_eq!(found(check, &story), Vec::<String>::new(), "the deadline has not passed");
        story.list(5, &["s1"]);
        assert_eq!(found(check, &story), ["revocations s3"]);
    }

    #[test]
    fn whoever_does_not_wait_is_told_later() {
        let mut story = ended();
        story.revoked(&[("s2", 104)]);
        story.serve();
        story.pass(2 * TOLD_WITHIN_US);
        assert_eq!(found(check, &story), Vec::<String>::new());
    }
}
