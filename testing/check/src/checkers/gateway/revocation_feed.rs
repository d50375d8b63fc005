//! The revocation feed delivers each revocation once, in the order of its shard's log, and in time (P4, L2).
//!
//! Snapshots may repeat revocations. The time bound applies in fault-free periods only: a waiting gateway must have a
//! revocation 10 s after the session ended or the period began, whichever is later.

use std::collections::BTreeMap;

use crate::Violation;
use crate::history::Operation;
use crate::timeline::healthy_periods::healthy_periods;
use crate::timeline::{Op, Timeline};

pub const NAME: &str = "revocations";

const DELIVERED_WITHIN_US: u64 = 10_000_000;

#[derive(Default)]
struct Subscriber<'t> {
    /// When the subscriber received each session's revocation, in µs.
    received: BTreeMap<&'t str, u64>,
    /// Log index of the latest revocation, by shard.
    latest: BTreeMap<u32, u64>,
    /// The intervals in which the subscriber waited for events. A call without a reply never ends.
    waits: Vec<(u64, u64)>,
}

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut subscribers: BTreeMap<&str, Subscriber<'_>> = BTreeMap::new();
    let mut found = Vec::new();
    for op in timeline.operations.iter().filter(|op| matches!(op.op, Operation::Revocations)) {
        subscribers.entry(op.client).or_default().receive(op, &mut found);
    }
    if !subscribers.is_empty() {
        check_delivery(timeline, &subscribers, &mut found);
    }
    found
}

fn check_delivery(timeline: &Timeline<'_>, subscribers: &BTreeMap<&str, Subscriber<'_>>, found: &mut Vec<Violation>) {
    let healthy = healthy_periods(timeline);
    let ends = timeline.ends();
    for (name, subscriber) in subscribers {
        let began_us = subscriber.waits.first().map_or(0, |(from_us, _)| *from_us);
        for (session, (reported_by, at_us)) in &ends {
            let received_us = subscriber.received.get(session).copied().unwrap_or(u64::MAX);
            let deadline = healthy.iter().find_map(|healthy| {
                let due_us = healthy.from_us.max(*at_us).max(began_us) + DELIVERED_WITHIN_US;
                (due_us < healthy.until_us && subscriber.is_waiting(due_us)).then_some(due_us)
            });
            timeline.judges(NAME, deadline.is_none());
            if deadline.is_some_and(|due_us| due_us < received_us) {
                let text = format!("{name} did not receive the revocation of session {session} in time");
                found.push(Violation::new(NAME, session, text, [*reported_by]));
            }
        }
    }
}

impl<'t> Subscriber<'t> {
    fn receive(&mut self, op: &'t Op<'_>, found: &mut Vec<Violation>) {
        self.waits.push((op.called_us, op.done.map_or(u64::MAX, |_| op.done_us)));
        let Some(answer) = op.answer() else { return };
        for tombstone in &answer.tombstones {
            let is_new = !self.received.contains_key(tombstone.session.as_str());
            self.received.entry(&tombstone.session).or_insert(op.done_us);
            if answer.snapshot {
                continue;
            }
            let latest = self.latest.entry(answer.shard.unwrap_or_default()).or_default();
            let how = match is_new {
                true if tombstone.log_index >= *latest => None,
                true => Some("out of order"),
                false => Some("twice"),
            };
            if let Some(how) = how {
                let session = &tombstone.session;
                let at = tombstone.log_index;
                let text = format!(
                    "{} received the revocation of {session} {how}, at log index {at} after {latest}",
                    op.client
                );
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
    use crate::checkers::testing::*;
    use crate::history::{Answer, Body, Outcome};

    /// A history in which `s2` and `s3` have ended, at log indexes 104 and 105.
    fn ended() -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        history.end("s3", "r3", 5);
        history
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn revocations_arrive_once_and_in_order() {
        let mut history = ended();
        history.revoke(&[("s2", 104), ("s3", 105)]);
        assert_passes(check, &history);
        history.revoke(&[("s3", 105)]);
        assert_eq!(findings(check, &history), ["revocations s3"]);
        let mut history = ended();
        history.revoke(&[("s3", 105), ("s2", 104)]);
        assert_eq!(findings(check, &history), ["revocations s2"]);
    }

    #[test]
    fn snapshot_may_repeat_revocations() {
        let mut history = ended();
        history.revoke(&[("s2", 104)]);
        history.revoke(&[("s2", 104), ("s3", 105)]);
        let last = history.events.iter_mut().next_back().map(|event| &mut event.body);
        let Some(Body::Return { outcome: Outcome::Ok(answer), .. }) = last else { panic!("expected a reply") };
        **answer = Answer { snapshot: true, ..(**answer).clone() };
        assert_passes(check, &history);
    }

    #[test]
    fn waiting_gateway_receives_in_time() {
        let mut history = ended();
        history.revoke(&[("s2", 104)]);
        history.serve();
        history.call("feed", Operation::Revocations);
        history.advance(DELIVERED_WITHIN_US - 20);
        assert_eq!(findings(check, &history), NONE, "the deadline has not passed");
        history.list(5, &["s1"]);
        assert_eq!(findings(check, &history), ["revocations s3"]);
    }

    #[test]
    fn deadline_applies_only_while_waiting() {
        let mut history = ended();
        history.revoke(&[("s2", 104)]);
        history.serve();
        history.advance(2 * DELIVERED_WITHIN_US);
        assert_passes(check, &history);
    }
}
