//! An unlink sent while the home region is unreachable suspends the session until the home region decides (I23).
//!
//! Such a SUSPENDED verdict requires an unlink that names the session and was called before the reply. A held unlink
//! must also take effect: some time into a fault-free period the session is no longer valid, unless a command that
//! invalidates earlier signatures may have made the home region refuse it.

use crate::Violation;
use crate::history::{Operation, Verdict};
use crate::timeline::healthy_periods::{HealthyPeriod, healthy_periods};
use crate::timeline::{Op, Position, Timeline, ids};

pub const NAME: &str = "suspended_without_unlink";
pub const LOST: &str = "suspension_lost";

const DECIDED_WITHIN_US: u64 = 20_000_000;

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for account in timeline.accounts.keys() {
        for op in timeline.of_account(account) {
            let (Operation::Validate { session, .. } | Operation::Check { session, .. }) = op.op else { continue };
            let (Some(done), Some(answer)) = (op.done, op.answer()) else { continue };
            let is_held = answer.held && answer.verdict == Some(Verdict::Suspended);
            if is_held && timeline.judges(NAME, false) && !is_unlinked(timeline, account, session, done) {
                let text = format!("session {session} is suspended, but no earlier unlink names it");
                found.push(Violation::new(NAME, session, text, [op.id]));
            }
        }
    }
    held_unlinks_take_effect(timeline, &mut found);
    found
}

fn is_unlinked(timeline: &Timeline<'_>, account: &str, session: &str, done: Position) -> bool {
    let names = |op: &Op<'_>| matches!(op.op, Operation::Unlink { session: named, .. } if named == session);
    timeline.of_account(account).any(|op| names(op) && !op.is_refused() && op.call < done)
}

fn held_unlinks_take_effect(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    let healthy = healthy_periods(timeline);
    for held in timeline.operations.iter().filter(|op| op.is_held) {
        let (Operation::Unlink { account, session, .. }, Some(done)) = (held.op, held.done) else { continue };
        if !timeline.judges(LOST, healthy.is_empty() || may_be_refused(timeline, account, held)) {
            continue;
        }
        let is_due = |op: &Op<'_>| {
            let since_us = |healthy: &HealthyPeriod| healthy.from_us.max(held.done_us) + DECIDED_WITHIN_US;
            op.call > done
                && healthy.iter().any(|healthy| healthy.contains(op.call) && op.called_us >= since_us(healthy))
        };
        for op in timeline.of_account(account).filter(|op| op.op.is_linearizable_read() && is_due(op)) {
            let Some(answer) = op.answer() else { continue };
            let is_live = match op.op {
                Operation::Validate { session: of, .. } => of == session && answer.verdict == Some(Verdict::Valid),
                _ => answer.sessions.as_deref().is_some_and(|set| ids(set).contains(session.as_str())),
            };
            if is_live {
                let text =
                    format!("session {session} is still live long after its unlink was held for the home region");
                found.push(Violation::new(LOST, session, text, [held.id, op.id]));
            }
        }
    }
}

/// Whether the home region may have refused a held unlink, because a call that its signer did not know of may have
/// raised `auth_epoch` or rotated a device key. A device learns of an operator's lock only by being refused.
fn may_be_refused(timeline: &Timeline<'_>, account: &str, held: &Op<'_>) -> bool {
    let signed = timeline.of_account(account).find(|op| op.op == held.op).map_or(held.call, |first| first.call);
    let is_known = |op: &Op<'_>| {
        let is_lock = matches!(op.op, Operation::Lock { .. } | Operation::Unlock { .. });
        let mut attempts = timeline.of_account(account).filter(|attempt| attempt.op == op.op);
        !is_lock && attempts.any(|attempt| attempt.answer().is_some() && attempt.is_done_before(signed))
    };
    let invalidates = |op: &Op<'_>| {
        let is_match = matches!(
            op.op,
            Operation::Lock { .. }
                | Operation::Unlock { .. }
                | Operation::UnlinkOthers { .. }
                | Operation::ReplacePrimary { .. }
                | Operation::RotateKey { .. }
                | Operation::Delete { .. }
        );
        is_match && !op.is_refused()
    };
    timeline.of_account(account).any(|op| invalidates(op) && !is_known(op))
        || timeline.has_recovery(signed, Position::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn held() -> Answer {
        Answer { verdict: Some(Verdict::Suspended), held: true, ..Answer::default() }
    }

    fn validate(session: &str) -> Operation {
        let account = "a".into();
        let level = crate::history::Level::Linearizable;
        Operation::Validate { account, session: session.into(), level, token: None }
    }

    fn with_held_unlink() -> HistoryBuilder {
        let mut history = HistoryBuilder::base();
        history.ok("phone", HistoryBuilder::unlink("s2", "r2"), held());
        history
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn suspension_requires_an_unlink() {
        let mut history = with_held_unlink();
        history.ok("gateway", validate("s2"), held());
        assert_passes(check, &history);
        history.ok("gateway", validate("s3"), held());
        assert_eq!(findings(check, &history), ["suspended_without_unlink s3"]);
        let check_token = Operation::Check { account: "a".into(), session: "s1".into(), token: "t".into() };
        history.ok("edge", check_token, held());
        assert_eq!(findings(check, &history), ["suspended_without_unlink s1", "suspended_without_unlink s3"]);
    }

    #[test]
    fn held_unlink_takes_effect_after_healing() {
        let mut history = with_held_unlink();
        history.list(3, &["s1", "s2", "s3"]);
        history.serve();
        history.list(3, &["s1", "s2", "s3"]);
        assert_eq!(findings(check, &history), NONE, "the home region still has time to decide");
        history.advance(DECIDED_WITHIN_US);
        let mut ended = HistoryBuilder { events: history.events.clone() };
        ended.list(4, &["s1", "s3"]);
        assert_passes(check, &ended);
        history.validate("s2", Verdict::Valid, 3, None);
        assert_eq!(findings(check, &history), ["suspension_lost s2"]);
    }

    #[test]
    fn unlink_from_older_epoch_may_be_refused() {
        let mut history = with_held_unlink();
        history.ok("operator", Operation::Lock { account: "a".into(), request: "r8".into() }, Answer::default());
        history.ok("operator", Operation::Unlock { account: "a".into(), request: "r9".into() }, Answer::default());
        history.serve();
        history.advance(DECIDED_WITHIN_US);
        history.validate("s2", Verdict::Valid, 3, None);
        assert_passes(check, &history);
    }

    #[test]
    fn held_unlink_does_not_end_the_session() {
        let mut history = with_held_unlink();
        history.validate("s2", Verdict::Valid, 3, None);
        history.list(3, &["s1", "s2", "s3"]);
        for &(_, other) in crate::checkers::ALL {
            assert_passes(other, &history);
        }
    }
}
