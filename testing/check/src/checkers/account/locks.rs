//! Sessions are suspended while their account is locked, and only then.
//!
//! SUSPENDED requires a lock that was called before the reply and may still be in force: no later unlock was
//! acknowledged before the read began. From a lock's acknowledgement until the first call of an unlock, no linearizable
//! read returns VALID. [`super::suspensions`] checks suspensions caused by an unlink.

use crate::Violation;
use crate::history::{Operation, Verdict};
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "suspended_without_lock";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    for account in timeline.accounts.keys() {
        let calls = |is_match: fn(&Operation) -> bool| -> Vec<&Op<'_>> {
            timeline.of_account(account).filter(|op| is_match(op.op) && !op.is_refused()).collect()
        };
        let locks = calls(|op| matches!(op, Operation::Lock { .. }));
        let unlocks = calls(|op| matches!(op, Operation::Unlock { .. }));
        for op in timeline.of_account(account) {
            let (Operation::Validate { session, .. }, Some(done), Some(answer)) = (op.op, op.done, op.answer()) else {
                continue;
            };
            let is_current = op.op.is_linearizable_read();
            match answer.verdict {
                Some(Verdict::Suspended)
                    if !answer.held && !may_be_locked(&locks, &unlocks, is_current, op.call, done) =>
                {
                    let text = format!("session {session} is suspended, but account {account} is not locked");
                    found.push(Violation::new(NAME, session, text, [op.id]));
                }
                Some(Verdict::Valid) if is_current => {
                    if let Some(lock) = locked_for_certain(&locks, &unlocks, op.call, done) {
                        let text = format!("session {session} is valid while account {account} is locked");
                        found.push(Violation::new(NAME, session, text, [lock.id, op.id]));
                    }
                }
                _ => {}
            }
        }
    }
    found
}

fn may_be_locked(locks: &[&Op<'_>], unlocks: &[&Op<'_>], is_current: bool, call: Position, done: Position) -> bool {
    let lifted = |lock: &Op<'_>| {
        let before =
            |unlock: &&&Op<'_>| lock.answer().is_some() && lock.done < Some(unlock.call) && unlock.answer().is_some();
        unlocks.iter().filter(before).any(|unlock| unlock.done.is_some_and(|done| done < call))
    };
    locks.iter().any(|lock| lock.call < done && !(is_current && lifted(lock)))
}

fn locked_for_certain<'t, 'a>(
    locks: &[&'t Op<'a>],
    unlocks: &[&Op<'_>],
    call: Position,
    done: Position,
) -> Option<&'t Op<'a>> {
    let holds = |lock: &&&Op<'_>| {
        let is_before = lock.answer().is_some() && lock.done.is_some_and(|done| done < call);
        // Any unlock may have lifted this lock, unless it returned before the lock was called.
        let may_lift = |unlock: &&Op<'_>| {
            let is_over_before = unlock.answer().is_some() && unlock.done.is_some_and(|over| over < lock.call);
            unlock.call < done && !is_over_before
        };
        is_before && !unlocks.iter().any(may_lift)
    };
    locks.iter().find(holds).copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn lock(history: &mut HistoryBuilder) {
        history.ok("operator", Operation::Lock { account: "a".into(), request: "r8".into() }, Answer::default());
    }

    fn unlock() -> Operation {
        Operation::Unlock { account: "a".into(), request: "r9".into() }
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn suspension_requires_a_lock() {
        let mut history = HistoryBuilder::base();
        history.validate("s2", Verdict::Suspended, 3, None);
        assert_eq!(findings(check, &history), ["suspended_without_lock s2"]);
    }

    #[test]
    fn lock_suspends_until_unlock() {
        let mut history = HistoryBuilder::base();
        lock(&mut history);
        history.validate("s2", Verdict::Suspended, 3, None);
        history.ok("operator", unlock(), Answer::default());
        history.validate("s2", Verdict::Valid, 3, None);
        assert_passes(check, &history);
        history.validate("s3", Verdict::Suspended, 3, None);
        assert_eq!(findings(check, &history), ["suspended_without_lock s3"]);
    }

    #[test]
    fn locked_account_has_no_valid_session() {
        let mut history = HistoryBuilder::base();
        lock(&mut history);
        history.validate("s2", Verdict::Valid, 3, None);
        assert_eq!(findings(check, &history), ["suspended_without_lock s2"]);
    }

    #[test]
    fn unanswered_unlock_allows_both_verdicts() {
        let mut history = HistoryBuilder::base();
        lock(&mut history);
        history.unanswered("operator", unlock());
        history.validate("s2", Verdict::Valid, 3, None);
        history.validate("s3", Verdict::Suspended, 3, None);
        assert_passes(check, &history);
    }
}
