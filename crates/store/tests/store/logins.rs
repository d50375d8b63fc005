//! The formats of joins, account names, session lifetimes and typed codes without an account (cluster version 4).

use kindred_core::account::access::Login;
use kindred_core::account::event_log::{AccountEvent, EventBatch, EventKind, EventPosition};
use kindred_core::account::join::Join;
use kindred_core::code::CodeIndex;
use kindred_core::id::{ClaimId, Digest, RegionIndex, SessionId, ShardId, Slot, TicketId};
use kindred_core::model::{Account, ApprovalKind, EndReason, Method, Rejection, Session, Stub, Ticket, TicketState};
use kindred_core::state::{Key, Record, Timer};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::Query;
use kindred_store::{codec, keys};

use crate::samples::{self, account_id};
use crate::support::{
    Golden, check_committed, check_entry, check_key, check_query, check_record, commit_result, entry_of,
};

const SHARD: ShardId = ShardId(7);
const SLOT: Slot = Slot(258);
const DIGEST: Digest = Digest([3; 32]);
const SESSION: SessionId = SessionId([2; 16]);
const TICKET: TicketId = TicketId([1; 16]);

pub fn commands() -> Vec<Command> {
    let Ticket { id: ticket, device_key, requester, .. } = samples::ticket(TicketState::Open);
    let device = || requester.device.clone();
    let approval = || samples::approval(ApprovalKind::Link);
    let open = |method, session_lifetime_ms| Command::Open {
        ticket,
        device_key,
        method,
        requester: requester.clone(),
        key: None,
        terms: None,
        code_digest: None,
        context: None,
        session_lifetime_ms,
    };
    vec![
        Command::Join(Box::new(Join {
            is_login_undated: false,
            account: account_id(),
            claim: Some(ClaimId([4; 16])),
            home: RegionIndex(1),
            device_key,
            device: device(),
            login: Login::new(5, 6),
            session_lifetime_ms: 7,
            needs_approval: true,
            needs_primary: true,
            companions_max: Some(8),
        })),
        Command::SetName { account: account_id(), name: "Ann".into() },
        open(Method::UnboundCode, 0),
        open(Method::Qr, 7),
        Command::Approve { ticket, approval: approval(), envelope: Vec::new(), number: None, session_lifetime_ms: 7 },
        Command::Link {
            ticket,
            device_key,
            device: device(),
            approval: approval(),
            approver_key: None,
            companions_max: None,
            session_lifetime_ms: 7,
        },
        Command::StoreTicket(Ticket { reference_salt: 7, ..samples::ticket(TicketState::Open) }.into()),
    ]
}

fn records() -> [(Key, Record); 7] {
    let session = Session { joined: true, lifetime_ms: 7, expires_at_ms: 8, ..samples::session(2) };
    let kind = EventKind::SessionLinked { session: (&session).into(), approver: None };
    let events = vec![AccountEvent { account: account_id(), sequence: 1, set_version: 0, generation: None, kind }];
    let position = EventPosition::default();
    let account = Account {
        sessions: vec![session.into()],
        name: "Ann".into(),
        signed_out_wall_ms: 9,
        never_had_primary: true,
        ..samples::account()
    };
    let ticket = Ticket { method: Method::UnboundCode, session_lifetime_ms: 7, ..samples::ticket(TicketState::Open) };
    let stub = Stub { session: SESSION, seq: 2, reason: EndReason::SessionExpired, log_index: 0, status_index: 0 };
    [
        (Key::Account(account_id()), Record::Account(account.into())),
        (Key::Ticket(TICKET), Record::Ticket(ticket.into())),
        (Key::Stub(account_id(), SESSION), Record::Stub(stub)),
        (Key::Events(0), Record::Events(EventBatch { position, previous: position, events })),
        (Key::UnboundCode(SLOT, DIGEST), Record::CodeIndex(CodeIndex { ticket: TICKET, until_ms: 8 })),
        (Key::Timer(8, Timer::UnboundCodeRemoval(SLOT, DIGEST)), Record::Timer),
        (Key::Timer(8, Timer::SessionExpiry(account_id(), SESSION)), Record::Timer),
    ]
}

#[test]
fn round_trips_and_matches_golden_file() {
    let query = Query::UnboundCode(SLOT, DIGEST);
    let mut golden = Golden::default();
    golden.add_all("key", records(), |(key, _)| keys::state(SHARD, 1, key).into());
    golden.add_all("record", records(), |(_, record)| codec::encode_record(record));
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.add("query", &codec::encode_query(&query));
    golden.check(include_str!("golden_logins.txt"));
    for (key, record) in records() {
        check_record(&key, record);
        check_key(SHARD, key);
    }
    commands().into_iter().map(entry_of).for_each(check_entry);
    check_query(query);
    for field in ["account_name", "session_lifetime_ms"] {
        check_committed(commit_result(Err(Rejection::InvalidRequest(field))));
    }
}
