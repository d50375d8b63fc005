//! A typed code that names no account is found by its letters, and binds to its first scan (I54).

use kindred_core::code::MatchNumber;
use kindred_core::id::Digest;
use kindred_core::limits::{CODE_TICKET_TTL_MS, CODE_TRIES_MAX, UNSCANNED_TICKET_KEPT_MS};

use crate::support::*;

fn opened() -> (Shard, TicketId) {
    let (mut shard, ..) = Shard::at_version_4();
    shard.run(open_unbound(9, 1)).unwrap();
    (shard, ticket_id(9, 1))
}

fn type_code(shard: &mut Shard, ticket: TicketId, of: u8, is_correct: bool) -> String {
    let account = shard.account(&account(of));
    let primary = account.primary().unwrap();
    let command =
        Command::ScanCode { ticket, scan: scan(&account, primary), attempt_digest: Digest([0; 32]), is_correct };
    reply_name(&shard.submit(session_principal(&account, primary), command))
}

#[test]
fn code_finds_its_ticket_until_shortly_after_the_deadline() {
    let (mut shard, ticket) = opened();
    let Answer::Ticket(Some(shown)) = shard.query(&Query::Ticket(ticket)) else { panic!("no ticket") };
    assert_eq!(shown.reference, TICKET_KEY.unbound_code(&ticket).letters());
    assert_eq!(shard.query(&find_unbound(&ticket_id(9, 2))), Answer::CodeIndex(None));
    for (wait_ms, found) in [(CODE_TICKET_TTL_MS, Some(ticket)), (UNSCANNED_TICKET_KEPT_MS, None)] {
        shard.sleep(wait_ms);
        shard.tick(1);
        assert_eq!(shard.query(&find_unbound(&ticket)), Answer::CodeIndex(found));
    }
}

#[test]
fn first_correct_scan_binds_and_the_approval_needs_the_number() {
    let (mut shard, ticket) = opened();
    shard.registered(2);
    for _ in 0..=CODE_TRIES_MAX {
        assert_eq!(type_code(&mut shard, ticket, 2, false), "TicketNotFound");
    }
    assert_eq!(type_code(&mut shard, ticket, 1, true), "scanned");
    assert_eq!(type_code(&mut shard, ticket, 2, true), "TicketAlreadyUsed");
    assert!(shard.ticket(&ticket).contested);
    let account = shard.account(&account(1));
    let primary = account.primary().unwrap();
    for (number, expected) in [(None, "StepUpRequired"), (Some(MatchNumber::of(&key(9), &ticket)), "approved")] {
        let approval = approval(&account, primary, &ticket, 9);
        let command = Command::Approve { ticket, approval, envelope: ENVELOPE.into(), number, session_lifetime_ms: 0 };
        assert_eq!(reply_name(&shard.submit(session_principal(&account, primary), command)), expected);
    }
}
