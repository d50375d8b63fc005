//! A ticket creates at most one session (P3, I4, I6).
//!
//! All replies about a ticket report the same session, and no session comes from two tickets. A device key has at most
//! one live session per account; key rotation frees the old key. An account never shows more sessions than its links
//! explain, which catches a link applied twice whose second session no reply mentions.

use std::collections::{BTreeMap, BTreeSet};

use crate::Violation;
use crate::history::Operation;
use crate::timeline::{Op, Position, Timeline};

pub const NAME: &str = "duplicate_sessions";

pub fn check(timeline: &Timeline<'_>) -> Vec<Violation> {
    let mut found = Vec::new();
    let tickets = one_session_per_ticket(timeline, &mut found);
    one_live_session_per_key(timeline, &mut found);
    for account in timeline.accounts.keys() {
        no_unexplained_sessions(timeline, account, &tickets, &mut found);
    }
    found
}

/// Checks that tickets and sessions match one to one. Returns the session first reported for each ticket.
fn one_session_per_ticket<'t>(
    timeline: &'t Timeline<'_>,
    found: &mut Vec<Violation>,
) -> BTreeMap<&'t str, (&'t str, u64)> {
    let mut by_ticket: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    let mut by_session: BTreeMap<&str, (&str, u64)> = BTreeMap::new();
    for op in &timeline.operations {
        let Some(ticket) = op.op.link_ticket() else { continue };
        let Some(session) = op.answer().and_then(|answer| answer.session.as_deref()) else { continue };
        timeline.judge(NAME);
        let (first, reported_by) = *by_ticket.entry(ticket).or_insert((session, op.id));
        if first != session {
            let text = format!("ticket {ticket} created both session {first} and session {session}");
            found.push(Violation::new(NAME, session, text, [reported_by, op.id]));
        }
        let (other, reported_by) = *by_session.entry(session).or_insert((ticket, op.id));
        if other != ticket {
            let text = format!("session {session} was created by both ticket {other} and ticket {ticket}");
            found.push(Violation::new(NAME, session, text, [reported_by, op.id]));
        }
    }
    by_ticket
}

fn one_live_session_per_key(timeline: &Timeline<'_>, found: &mut Vec<Violation>) {
    let mut by_key: BTreeMap<(&str, &str), Vec<&str>> = BTreeMap::new();
    for (session, origin) in &timeline.origins {
        by_key.entry((origin.account, origin.device_key)).or_default().push(session);
    }
    for ((account, key), mut sessions) in by_key {
        sessions.sort_by_key(|session| timeline.origins[session].acknowledged);
        for pair in sessions.windows(2) {
            let old = &timeline.origins[pair[0]];
            let new = &timeline.origins[pair[1]];
            // The key is free only if a call that ends the old session or rotates its key came first.
            let freed_from = timeline.named_from(account, pair[0]).min(rotated_from(timeline, account, pair[0]));
            if freed_from > new.acknowledged {
                let text = format!("device key {key} has two live sessions, {} and {}", pair[0], pair[1]);
                found.push(Violation::new(NAME, pair[1], text, [old.reported_by, new.reported_by]));
            }
        }
    }
}

/// Earliest call that may have rotated the session's key.
fn rotated_from(timeline: &Timeline<'_>, account: &str, session: &str) -> Position {
    let is_match =
        |op: &&Op<'_>| !op.is_refused() && matches!(op.op, Operation::RotateKey { session: of, .. } if of == session);
    timeline.of_account(account).find(is_match).map_or(Position::MAX, |op| op.call)
}

fn no_unexplained_sessions(
    timeline: &Timeline<'_>,
    account: &str,
    tickets: &BTreeMap<&str, (&str, u64)>,
    found: &mut Vec<Violation>,
) {
    let mut unanswered: BTreeSet<&str> = BTreeSet::new();
    let mut primaries: BTreeMap<&str, Vec<&Op<'_>>> = BTreeMap::new();
    let mut is_registered_here = false;
    for op in timeline.of_account(account).filter(|op| !op.is_refused()) {
        match op.op {
            Operation::Register { .. } => {
                is_registered_here = true;
                primaries.entry("").or_default().push(op);
            }
            Operation::ReplacePrimary { request, .. } => primaries.entry(request).or_default().push(op),
            Operation::Approve { ticket, .. } if !tickets.contains_key(ticket.as_str()) => {
                unanswered.insert(ticket);
            }
            _ => {}
        }
    }
    // A reply to one attempt accounts for all attempts of that request.
    let unanswered_primaries = primaries.iter().filter(|(_, attempts)| attempts.iter().all(|op| op.answer().is_none()));
    unanswered.extend(unanswered_primaries.map(|(request, _)| *request));
    // An account that predates the history may have sessions that the history does not explain.
    if !is_registered_here {
        return;
    }
    let mut unexplained: BTreeMap<&str, u64> = BTreeMap::new();
    for set in timeline.sets(account) {
        for member in set.sessions.iter().filter(|member| !timeline.origins.contains_key(member.id.as_str())) {
            unexplained.entry(&member.id).or_insert(set.op.id);
        }
    }
    for (session, shown_by) in unexplained.into_iter().skip(unanswered.len()) {
        let text = format!(
            "account {account} shows session {session}, which no link explains ({} unanswered)",
            unanswered.len()
        );
        found.push(Violation::new(NAME, session, text, [shown_by]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::checkers::testing::*;
    use crate::history::Answer;

    #[test]
    fn valid_history_passes() {
        assert_valid_history_passes(check);
    }

    #[test]
    fn ticket_creates_one_session() {
        let mut history = HistoryBuilder::base();
        let watch = Operation::WatchLinked { ticket: "t3".into(), device_key: "k3".into() };
        history.ok("web3", watch, HistoryBuilder::linked("s4", 4, &["s1", "s2", "s3", "s4"]));
        assert_eq!(findings(check, &history), ["duplicate_sessions s4"]);
    }

    #[test]
    fn device_key_has_one_live_session() {
        let mut history = HistoryBuilder::base();
        history.link_s4("k3");
        assert_eq!(findings(check, &history), ["duplicate_sessions s4"]);
    }

    #[test]
    fn key_may_relink_after_unlink() {
        let mut history = HistoryBuilder::base();
        history.end("s3", "r3", 4);
        history.link("t4", "k3", "s4", 5, &["s1", "s2", "s4"]);
        assert_passes(check, &history);
    }

    #[test]
    fn key_may_relink_after_rotation() {
        let mut history = HistoryBuilder::base();
        let account = "a".into();
        let session = "s3".into();
        let request = "r8".into();
        let op = Operation::RotateKey { account, session, device_key: "k9".into(), request };
        history.ok("web3", op, Answer::default());
        history.link_s4("k3");
        assert_passes(check, &history);
    }

    #[test]
    fn unanswered_replace_primary_explains_one_session() {
        let mut history = HistoryBuilder::base();
        let account = "a".into();
        let device_key = "k9".into();
        let request = "r9".into();
        let op = Operation::ReplacePrimary { account, device_key, keep_companions: true, request, ends: None };
        history.call("operator", op);
        history.list(4, &["s2", "s3", "s4"]);
        assert_passes(check, &history);
        history.list(5, &["s2", "s3", "s4", "s5"]);
        assert_eq!(findings(check, &history), ["duplicate_sessions s5"]);
    }

    #[test]
    fn retried_request_explains_one_session() {
        let mut history = HistoryBuilder::default();
        let register = || Operation::Register { account: "a".into(), device_key: "k1".into() };
        history.call("phone", register());
        history.ok("phone", register(), Answer { session: Some("s1".into()), ..Answer::default() });
        history.list(2, &["s1", "s2"]);
        assert_eq!(findings(check, &history), ["duplicate_sessions s2"]);
    }

    #[test]
    fn replacing_link_creates_one_session() {
        let mut history = HistoryBuilder::base();
        history.replace_s2();
        history.list(4, &["s1", "s3", "s4"]);
        assert_passes(check, &history);
        let second = HistoryBuilder::linked("s5", 5, &["s1", "s3", "s4", "s5"]);
        history.ok("phone", HistoryBuilder::replace("t4", "k4", "s2"), second);
        assert_eq!(findings(check, &history), ["duplicate_sessions s5"]);
    }

    #[test]
    fn unexplained_session_is_a_duplicate() {
        let mut history = HistoryBuilder::base();
        history.list(4, &["s1", "s2", "s3", "s4"]);
        assert_eq!(findings(check, &history), ["duplicate_sessions s4"]);
    }
}
