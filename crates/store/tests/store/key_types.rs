//! P-256 device keys are stored in the fields of Ed25519 keys, as compressed points.

use kindred_core::crypto::device_key::SecretKey;
use kindred_core::id::{KeyType, hex};
use kindred_core::model::{Ticket, TicketState};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::{Command, Principal};
use kindred_core::state_machine::query::Query;
use kindred_store::codec;

use crate::samples;
use crate::support::{check_entry, check_query, check_record};

#[test]
fn p256_keys_round_trip_as_33_bytes() {
    let account = samples::account_id();
    let device_key = SecretKey::new(KeyType::P256, &[1; 32]).public_key();
    let mut mixed = samples::account();
    mixed.sessions[0].device_key = device_key;
    check_record(&Key::Account(account.clone()), Record::Account(mixed.into()));
    let ticket = Ticket { device_key, ..samples::ticket(TicketState::Open) };
    check_record(&Key::Ticket(ticket.id), Record::Ticket(ticket.into()));
    check_query(Query::SessionByKey(account.clone(), device_key));

    let rotate = Command::RotateDeviceKey { account, session: samples::primary().id, device_key };
    let entry = samples::entry(vec![samples::invocation(Principal::Key(device_key), rotate)]);
    let field = "21026ff03b949241ce1dadd43519e6960e0a85b41a69a05c328103aa2bce1594ca16";
    assert_eq!(hex(&codec::encode_entry(&entry)).matches(field).count(), 2);
    check_entry(entry);
}
