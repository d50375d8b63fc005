//! The invariant checks reject states that `apply` never produces.

use kindred_core::invariants::{check_account, check_change, check_records, check_ticket, check_transition};
use kindred_core::limits::CODE_TRIES_MAX;

use crate::support::samples::Samples;
use crate::support::*;

#[test]
fn link_over_limit_or_skipped_version_is_detected() {
    let mut samples = Samples::new();
    let before = samples.account.clone();
    samples.shard.linked(&before.id, &before.sessions[0], 9);
    let after = samples.shard.account(&before.id);
    let change = samples.change(5);
    assert_eq!(check_change(&before, &after, &change), Ok(()));
    assert!(
        check_change(&before, &Account { companion_limit: 1, ..after.clone() }, &change).unwrap_err().contains("I8")
    );
    assert!(check_change(&Account { set_version: 3, ..before }, &after, &change).unwrap_err().contains("I5"));
}

#[test]
fn only_allowed_fields_of_the_named_session_may_change() {
    let mut before = Samples::new().account;
    before.sessions[1].status_index = 0;
    let passes = |named: usize, change: fn(&mut Account)| {
        let mut after = Account { record_version: before.record_version + 1, ..before.clone() };
        after.sessions[named].record_version += 1;
        change(&mut after);
        check_records(&before, &after, Some(&before.sessions[named].id)).is_ok()
    };
    assert!(passes(1, |after| after.sessions[1].status_index = 7), "a first status index may be assigned");
    assert!(!passes(0, |after| after.sessions[0].status_index = 7), "a status index may not change");
    assert!(!passes(0, |after| after.sessions[1].record_version += 1), "a sibling may not change");
    assert!(!passes(0, |after| after.set_version += 1));
    assert!(!passes(0, |after| after.auth_epoch -= 1));
}

#[test]
fn duplicate_seq_is_detected() {
    let mut ann = Samples::new().account;
    ann.sessions[1].seq = ann.sessions[0].seq;
    assert!(check_account(&ann).is_err());
}

#[test]
fn invalid_ticket_states_are_detected() {
    assert!(check_transition(&TicketState::Expired, &TicketState::Open).is_err());
    let ticket = Samples::new().ticket;
    let passes = |wrong_tries| {
        let method = || Method::Code { account: account(1), wrong_tries };
        [TicketState::Open, TicketState::Locked]
            .map(|state| check_ticket(&Ticket { method: method(), state, ..ticket.clone() }).is_ok())
    };
    assert_eq!(
        [CODE_TRIES_MAX - 1, CODE_TRIES_MAX, CODE_TRIES_MAX + 1].map(passes),
        [[true, false], [false, true], [false, false]]
    );
}
