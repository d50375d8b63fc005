//! Of the phones that race to register one id, exactly one gets it (I16).
//!
//! Two device keys never both succeed, and they are not all refused with ACCOUNT_EXISTS. An id that is refused that way
//! has an account, so an abandoned attempt blocks nothing. A recovery may lose a registration.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "registration_race";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    timeline.accounts.keys().filter_map(|account| check_account(timeline, account)).collect()
}

fn check_account(timeline: &Timeline<'_>, account: &str) -> Option<Violation> {
    let mut keys = BTreeSet::new();
    let mut winners: BTreeMap<&str, u64> = BTreeMap::new();
    let mut losers: BTreeMap<&str, &Op<'_>> = BTreeMap::new();
    for op in timeline.of_account(account) {
        let Operation::Register { device_key, .. } = op.op else { continue };
        keys.insert(device_key);
        if op.answer().is_some() {
            winners.entry(device_key).or_insert(op.id);
        } else if op.reason() == Some("ACCOUNT_EXISTS") {
            losers.entry(device_key).or_insert(op);
        }
    }
    if timeline.has_recovery(timeline.of_account(account).next()?.call, Position::MAX) {
        return None;
    }
    if winners.len() > 1 {
        let text = format!("{} devices registered account {account}", winners.len());
        return Some(Violation::new(NAME, account, text, winners.into_values()));
    }
    if keys.len() > 1 && winners.is_empty() && losers.len() == keys.len() {
        let text = format!("every device that registered account {account} was told that it exists");
        return Some(Violation::new(NAME, account, text, losers.values().map(|op| op.id)));
    }
    let is_deleted = timeline.of_account(account).any(|op| matches!(op.op, Operation::Delete { .. }));
    let refused = losers.values().min_by_key(|op| op.done).filter(|_| !is_deleted)?;
    let missing = timeline.of_account(account).find(|op| {
        op.op.is_linearizable_read() && refused.is_done_before(op.call) && op.reason() == Some("ACCOUNT_NOT_FOUND")
    })?;
    let text = format!("a registration of {account} was refused, but the id has no account");
    Some(Violation::new(NAME, account, text, [refused.id, missing.id]))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    fn register(key: &str) -> Operation {
        Operation::Register { account: "a".into(), device_key: key.into() }
    }

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn only_one_key_registers_an_id() {
        let mut history = HistoryBuilder::base();
        history.ok("phone", register("k1"), Answer::default());
        history.refuse("other", register("k9"), "ACCOUNT_EXISTS");
        assert_passes(check, &history);
        history.ok("other", register("k9"), Answer::default());
        assert_eq!(findings(check, &history), ["registration_race a"]);
        history.recover();
        assert_passes(check, &history);
    }

    #[test]
    fn race_has_a_winner() {
        let mut history = HistoryBuilder::default();
        history.unanswered("phone", register("k1"));
        history.refuse("other", register("k9"), "ACCOUNT_EXISTS");
        assert_eq!(findings(check, &history), NONE, "the first phone may have won");
        history.refuse("phone", register("k1"), "ACCOUNT_EXISTS");
        assert_eq!(findings(check, &history), ["registration_race a"]);
    }

    #[test]
    fn abandoned_attempt_blocks_no_id() {
        let mut history = HistoryBuilder::default();
        history.unanswered("phone", register("k1"));
        history.refuse("reader", HistoryBuilder::list_op(), "ACCOUNT_NOT_FOUND");
        history.refuse("other", register("k9"), "ACCOUNT_EXISTS");
        assert_passes(check, &history);
        history.refuse("reader", HistoryBuilder::list_op(), "ACCOUNT_NOT_FOUND");
        assert_eq!(findings(check, &history), ["registration_race a"]);
    }
}
