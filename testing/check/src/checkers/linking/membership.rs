//! No policy, rollback or incident ends a session (I15).
//!
//! Once an operator has started a rollout or opened an incident, every session whose tombstone appears must still have
//! been named by a call of its account. The sibling checker reports such a session too; this one names the change that
//! preceded the loss.

use std::collections::BTreeSet;

use crate::Violation;
use crate::timeline::Timeline;
use crate::timeline::linking_views::{first_linking_change, linking_views};

pub const NAME: &str = "policy_ended_session";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let Some(first_change) = first_linking_change(timeline) else { return Vec::new() };
    let views = linking_views(timeline);
    let mut shown: Vec<_> = timeline.tombstones().collect();
    shown.sort_by_key(|(_, done, _)| *done);
    let (mut seen, mut found) = (BTreeSet::new(), Vec::new());
    for (op, done, tombstone) in shown {
        let session = tombstone.session.as_str();
        let Some(origin) = timeline.origins.get(session) else { continue };
        if !seen.insert(session) || done < first_change || timeline.named_from(origin.account, session) < done {
            continue;
        }
        let latest = views.iter().filter(|view| view.from < done).max_by_key(|view| view.revision);
        let state = latest.map_or_else(|| "changing".to_owned(), |view| format!("{:?}", view.state));
        let text = format!("session {session} ended although no call named it; the linking state was {state}");
        found.push(Violation::new(NAME, session, text, [origin.reported_by, op.id]));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::{RolloutState, Verdict};

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn only_named_sessions_end_during_a_rollout() {
        let mut history = HistoryBuilder::base();
        history.start_rollout(1);
        history.end("s2", "r2", 4);
        history.linking("n1", 9, 0, &[(1, RolloutState::RolledBack, 0)]);
        history.validate("s2", Verdict::SignedOut, 4, Some("r2"));
        assert_passes(check, &history);
        history.validate("s3", Verdict::SignedOut, 5, Some("rollback"));
        assert_eq!(findings(check, &history), ["policy_ended_session s3"]);
    }

    #[test]
    fn earlier_loss_is_not_blamed_on_the_rollout() {
        let mut history = HistoryBuilder::base();
        history.validate("s3", Verdict::SignedOut, 4, Some("bug"));
        history.start_rollout(1);
        history.validate("s3", Verdict::SignedOut, 4, Some("bug"));
        assert_passes(check, &history);
    }
}
