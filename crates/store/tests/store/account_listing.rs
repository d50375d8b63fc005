//! Round-trip tests for account listings.

use kindred_core::cluster::slots::Slots;
use kindred_core::state_machine::query::listing::{AccountPage, AccountSummary, Selection};
use kindred_core::state_machine::query::{Answer, Query};

use crate::samples::account_id;
use crate::support::{check_answer, check_query};

#[test]
fn round_trips() {
    for (prefix, after) in [(None, Some(account_id())), (Some(account_id()), None)] {
        check_query(Query::ListAccounts(Selection { prefix, after, limit: 7 }));
    }
    let account = AccountSummary {
        id: account_id(),
        name: "Ann".into(),
        sessions: 3,
        companions: 2,
        is_locked: true,
        is_moving: false,
    };
    // A shard that owns no slots differs from one that has its initial slots.
    for owned in [None, Some(Slots::default()), Some(Slots::range(3..700))] {
        let page = AccountPage { accounts: vec![account.clone()], next: owned.map(|_| account_id()), owned };
        check_answer(Answer::ListAccounts(Box::new(page)));
    }
}
