//! Acknowledged writes are durable (P6).
//!
//! Checks the linearizable reads that follow an acknowledgement, whatever was killed in between. A linked session is
//! present unless a command named it, an unlinked session stays absent and gets no token, and a registered account
//! still exists. Only a disaster recovery may lose links (`timeline::recovery`).

use crate::Violation;
use crate::history::{Operation, Outcome, Verdict};
use crate::timeline::{Op, Position, Timeline, ids};

pub const NAME: &str = "durability_lost";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    links_persist(timeline, &mut found);
    unlinks_persist(timeline, &mut found);
    accounts_persist(timeline, &mut found);
    found
}

fn links_persist(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    for (session, origin) in &timeline.origins {
        let named_from = timeline.named_from(origin.account, session);
        let later = timeline.sets(origin.account).filter(|set| set.is_current && origin.acknowledged < set.op.call);
        let later = later.filter(|set| timeline.judges(NAME, timeline.losses.may_be_missing(session, set.version)));
        for set in later.filter(|set| set.done < named_from && !ids(set.sessions).contains(session)) {
            let text = format!("session {session} is missing from a list read after its link was acknowledged");
            found.push(Violation::new(NAME, session, text, [origin.reported_by, set.op.id]));
        }
    }
}

fn unlinks_persist(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    for unlink in &timeline.operations {
        for session in timeline.ended_by(unlink) {
            unlink_persists(timeline, unlink, session, found);
        }
    }
}

fn unlink_persists(timeline: &Timeline<'_>, unlink: &Op<'_>, session: &str, found: &mut Vec<Violation>) {
    let (Some(account), Some(done)) = (unlink.account, unlink.done) else { return };
    for op in timeline.of_account(account).filter(|op| done < op.call) {
        let Some(answer) = op.answer() else { continue };
        let is_back = match op.op {
            Operation::Renew { session: of, .. } => of == session,
            other if !other.is_linearizable_read() => false,
            Operation::Validate { session: of, .. } => of == session && answer.verdict == Some(Verdict::Valid),
            _ => answer.sessions.as_deref().is_some_and(|set| ids(set).contains(session)),
        };
        if is_back {
            let text = format!("session {session} is live after its end was acknowledged");
            found.push(Violation::new(NAME, session, text, [unlink.id, op.id]));
        }
    }
}

fn accounts_persist(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    for register in &timeline.operations {
        let Operation::Register { account, .. } = register.op else { continue };
        let (Some(_), Some(done)) = (register.answer(), register.done) else { continue };
        let is_delete = |op: &&Op<'_>| matches!(op.op, Operation::Delete { .. }) && !op.is_refused();
        let deleted_from = timeline.of_account(account).find(is_delete).map_or(Position::MAX, |op| op.call);
        for op in timeline.of_account(account).filter(|op| done < op.call && op.op.is_linearizable_read()) {
            if op.done.is_some_and(|done| done < deleted_from)
                && matches!(op.outcome, Outcome::Refused(refusal) if refusal.reason == "ACCOUNT_NOT_FOUND")
            {
                let text = format!("account {account} is not found after its registration was acknowledged");
                found.push(Violation::new(NAME, account, text, [register.id, op.id]));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn lost_link_is_detected() {
        let mut history = HistoryBuilder::base();
        history.list(2, &["s1", "s2"]);
        assert_eq!(findings(check, &history), ["durability_lost s3"]);
    }

    #[test]
    fn concurrent_list_may_miss_a_link() {
        let mut history = HistoryBuilder::base();
        let list = history.call("reader", HistoryBuilder::list_op());
        history.link_s4("k4");
        history.ret(list, Outcome::Ok(Box::new(HistoryBuilder::linked("s3", 3, &["s1", "s2", "s3"]))));
        assert_passes(check, &history);
    }

    #[test]
    fn lost_unlink_is_detected() {
        let mut history = HistoryBuilder::base();
        history.end("s2", "r2", 4);
        history.list(3, &["s1", "s2", "s3"]);
        assert_eq!(findings(check, &history), ["durability_lost s2"]);
    }

    #[test]
    fn ended_session_gets_no_token() {
        let mut history = HistoryBuilder::base();
        history.renew("s2");
        history.end("s2", "r2", 4);
        history.renew("s3");
        assert_passes(check, &history);
        history.renew("s2");
        assert_eq!(findings(check, &history), ["durability_lost s2"]);
    }

    #[test]
    fn replaced_session_stays_ended() {
        let mut history = HistoryBuilder::base();
        history.replace_s2();
        history.validate("s2", Verdict::Valid, 4, None);
        assert_eq!(findings(check, &history), ["durability_lost s2"]);
    }

    #[test]
    fn sessions_ended_by_unlink_others_stay_ended() {
        let mut history = HistoryBuilder::base();
        history.end_others();
        history.list(4, &["s1", "s3"]);
        assert_eq!(findings(check, &history), ["durability_lost s3"]);
    }

    #[test]
    fn lost_account_is_detected() {
        let mut history = HistoryBuilder::base();
        history.refuse("reader", HistoryBuilder::list_op(), "ACCOUNT_NOT_FOUND");
        assert_eq!(findings(check, &history), ["durability_lost a"]);
    }

    #[test]
    fn deleted_account_may_be_missing() {
        let mut history = HistoryBuilder::base();
        history.call("operator", Operation::Delete { account: "a".into(), request: "r9".into() });
        history.refuse("reader", HistoryBuilder::list_op(), "ACCOUNT_NOT_FOUND");
        assert_passes(check, &history);
    }
}
