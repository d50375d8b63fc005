//! Round-trip and golden tests for the context of a ticket's requester, which cluster version 3 adds.

use kindred_core::model::{RequesterContext, Ticket, TicketState};
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_store::codec;

use crate::samples;
use crate::support::{Golden, check_entry, check_record, entry_of};

fn ticket() -> Ticket {
    let place = "Liège, Belgium".into();
    let origin = "https://app.example".into();
    let context = RequesterContext { network: vec![4, 192, 0, 2, 0, 0, 0, 0], place, origin };
    Ticket { context: Some(context.into()), ..samples::ticket(TicketState::Open) }
}

pub fn open() -> Command {
    let Ticket { id: ticket, device_key, method, requester, context, .. } = ticket();
    Command::Open {
        ticket,
        device_key,
        method,
        requester,
        key: None,
        terms: None,
        code_digest: None,
        context,
        session_lifetime_ms: 0,
    }
}

#[test]
fn round_trips_and_matches_golden_file() {
    let record = Record::Ticket(ticket().into());
    let mut golden = Golden::default();
    golden.add("record.0", &codec::encode_record(&record));
    golden.add_all("entry", [entry_of(open())], codec::encode_entry);
    golden.check(include_str!("golden_requester_context.txt"));
    check_record(&Key::Ticket(ticket().id), record);
    check_entry(entry_of(open()));
}
