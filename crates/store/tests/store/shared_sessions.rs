//! Accounts are stored from the bytes that their sessions remember.

use kindred_core::model::Account;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::query::Answer;
use kindred_store::codec::{self, Kind};

use crate::account_migration::migrating_account;
use crate::support::check_record;

/// Checks that the record holds exactly the account's protobuf encoding, which is also how an answer ends.
fn check_stored(account: &Account) {
    let record = Record::Account(account.clone().into());
    let payload = codec::unwrap_record(Kind::Account, &codec::encode_record(&record)).unwrap();
    assert!(codec::encode_answer(&Answer::Account(Some(account.clone().into()))).ends_with(&payload));
    check_record(&Key::Account(account.id.clone()), record);
}

#[test]
fn changed_session_is_encoded_again() {
    let mut account = Account { locked_at_ms: Some(3), record_version: 4, ..migrating_account() };
    check_stored(&account);
    account.sessions[1].pinned = true;
    check_stored(&account);
    account.sessions.remove(0);
    check_stored(&account);
}

#[test]
fn changing_a_session_leaves_the_earlier_version_as_it_was() {
    let before = migrating_account();
    check_stored(&before);
    let mut after = before.clone();
    after.sessions[1].key_generation += 1;
    assert_eq!(before, migrating_account());
    assert!(std::ptr::eq(&*before.sessions[0], &*after.sessions[0]), "the unchanged session is shared");
    check_stored(&after);
    check_stored(&before);
}
