//! The stored form of compact tickets, their timers and the entries that open them.

use bytes::Bytes;
use kindred_core::id::{SessionId, ShardId, TicketId};
use kindred_core::model::{Ticket, TicketState};
use kindred_core::state::{Key, Record, Shard, Timer};
use kindred_core::state_machine::command::{Command, Entry};
use kindred_store::codec::{self, Kind, Malformed};
use kindred_store::keys;

use crate::samples::compact_ticket;
use crate::support::{Golden, check_entry, check_key, check_record, entry_of};

const TICKET: TicketId = TicketId([1; 16]);

pub fn records() -> Vec<(Key, Record)> {
    let ticket = |ticket: Ticket| (Key::Ticket(TICKET), Record::Ticket(ticket.into()));
    vec![
        (Key::Shard, Record::Shard(Shard { waiting_tickets: 3, ..Shard::default() })),
        ticket(Ticket { state: TicketState::Open, replies: Some(Default::default()), ..compact_ticket(1, None) }),
        ticket(compact_ticket(2, None)),
        ticket(compact_ticket(3, Some(1))),
        (Key::Timer(7, Timer::Removals(8)), Record::Removals(vec![Timer::TicketExpiry(TICKET); 2])),
        (Key::Timer(7, Timer::TicketExpiry(TICKET)), Record::Timer),
    ]
}

fn encoded(ticket: Ticket) -> Bytes {
    codec::encode_record(&Record::Ticket(ticket.into()))
}

#[test]
fn round_trips_and_matches_golden_file() {
    let mut golden = Golden::default();
    for (n, (key, record)) in records().into_iter().enumerate() {
        golden.add(&format!("key.{n}"), &keys::state(ShardId(258), 1, &key));
        golden.add(&format!("record.{n}"), &codec::encode_record(&record));
        check_record(&key, record);
        check_key(ShardId(7), key);
    }
    let entry = Entry { is_compact: true, ..entry_of(Command::Tick) };
    golden.add("entry", &codec::encode_entry(&entry));
    check_entry(entry);
    golden.check(include_str!("golden_compact_tickets.txt"));
}

#[test]
fn receipt_stores_each_session_once() {
    for sessions in [0, 1, 2, 64] {
        for replaced in (0..sessions).map(Some).chain([None]) {
            check_record(&Key::Ticket(TICKET), Record::Ticket(compact_ticket(sessions, replaced).into()));
        }
    }
    let [small, large] = [16, 64].map(|sessions| encoded(compact_ticket(sessions, None)).len());
    assert_eq!(large - small, 48 * SessionId::LEN);
}

#[test]
fn receipt_that_no_link_could_produce_is_stored_whole() {
    let mut ticket = compact_ticket(3, None);
    let TicketState::Linked { receipt, .. } = &mut ticket.state else { panic!("not linked") };
    receipt.sessions_after.reverse();
    check_record(&Key::Ticket(TICKET), Record::Ticket(ticket.into()));
}

fn field(number: u32, value: Vec<u8>) -> Vec<u8> {
    let mut out = Vec::new();
    prost::encoding::bytes::encode(number, &value, &mut out);
    out
}

/// Each case appends fields to a valid ticket, which a protobuf decoder merges into it.
#[test]
fn malformed_lists_are_rejected() {
    let in_receipt = |fields| (field(12, field(2, fields)), "sessions of a receipt");
    let in_replies = |bytes| (field(600, field(1, vec![0; bytes])), "replies of a ticket");
    let replaced = |position: u32| {
        let mut out = Vec::new();
        prost::encoding::uint32::encode(601, &position, &mut out);
        out
    };
    let compact = || compact_ticket(3, None);
    for (ticket, (appended, error)) in [
        (compact(), in_receipt(field(600, vec![0; 17]))),
        (compact(), in_receipt(replaced(3))),
        (compact(), in_receipt(field(7, vec![0; 16]))),
        (Ticket { replies: None, ..compact() }, in_receipt(replaced(0))),
        (compact(), in_replies(43)),
        (compact(), in_replies(5 * 44)),
    ] {
        let payload = codec::unwrap_record(Kind::Ticket, &encoded(ticket)).unwrap();
        let stored = codec::wrap_record(Kind::Ticket, &[payload.to_vec(), appended].concat());
        assert_eq!(codec::decode_record(&Key::Ticket(TICKET), &stored), Err(Malformed(error)));
    }
}
