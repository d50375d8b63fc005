//! Round-trip and golden tests for pairing codes.

use kindred_core::code::{AttachedCode, CodeState, Codes, MatchNumber};
use kindred_core::id::{Digest, PublicKey, RequestId, ShardId, TicketId, unhex};
use kindred_core::model::{ApprovalKind, Method, Rejection, Ticket, TicketState};
use kindred_core::outcome::{Effect, OutboxItem};
use kindred_core::state::{Key, Record, Timer};
use kindred_core::state_machine::command::{Command, Principal, Submission};
use kindred_core::state_machine::query::{Answer, CodeAnswer, Query};
use kindred_store::{codec, keys};

use crate::samples;
use crate::support::{
    Golden, check_answer, check_committed, check_entry, check_key, check_query, check_record, commit_result, entry_of,
};

const GOLDEN: &str = include_str!("golden_codes.txt");

fn method(wrong_tries: u8) -> Method {
    Method::Code { account: samples::account_id(), wrong_tries }
}

fn codes(status: Option<CodeState>) -> Codes {
    let requester = samples::ticket(TicketState::Open).requester;
    let attached = |status| AttachedCode {
        ticket: TicketId([3; 16]),
        requester: requester.clone(),
        attached_at_ms: 4,
        standing: status,
        ttl_ms: None,
    };
    Codes { attached: status.map(attached), over: vec![TicketId([5; 16]), TicketId([6; 16])], until_ms: 7 }
}

fn effects() -> Vec<Effect> {
    let account = samples::account_id();
    let ticket = TicketId([1; 16]);
    let requester = samples::ticket(TicketState::Open).requester;
    vec![
        Effect::AttachCode { account: account.clone(), ticket, requester, lookup: None },
        Effect::HoldCode { account: account.clone(), ticket },
        Effect::DetachCode { account, ticket },
    ]
}

fn rejections() -> Vec<Rejection> {
    vec![Rejection::TicketLocked, Rejection::CodeMismatch { left: 4 }, Rejection::StepUpRequired]
}

fn records() -> Vec<(Key, Record)> {
    let ticket = |method, contested, state| Ticket { method, contested, ..samples::ticket(state) };
    let tickets = [
        ticket(method(0), false, TicketState::Open),
        ticket(method(4), false, TicketState::Scanned(samples::scan())),
        ticket(method(5), false, TicketState::Locked),
        ticket(Method::Qr, true, TicketState::Scanned(samples::scan())),
    ];
    let mut all: Vec<_> = tickets.into_iter().map(|t| (Key::Ticket(t.id), Record::Ticket(t.into()))).collect();
    for status in [Some(CodeState::Waiting), Some(CodeState::Held), Some(CodeState::Over), None] {
        all.push((Key::Codes(samples::account_id()), Record::Codes(codes(status))));
    }
    all.push((Key::Timer(77, Timer::CodesRemoval(samples::account_id())), Record::Timer));
    for (id, effect) in (9..).zip(effects()) {
        all.push((Key::Outbox(id), Record::Outbox(OutboxItem { id, due_ms: 10, effect })));
    }
    for reason in rejections() {
        all.push((Key::TicketReply(TicketId([1; 16]), RequestId([1; 16])), samples::reply_record(Err(reason))));
    }
    all
}

fn commands() -> Vec<Command> {
    let account = samples::account_id();
    let ticket = TicketId([1; 16]);
    let requester = samples::ticket(TicketState::Open).requester;
    let approval = samples::approval(ApprovalKind::Link);
    vec![
        Command::Open {
            ticket,
            device_key: PublicKey::ed25519([3; 32]),
            method: method(0),
            requester: requester.clone(),
            key: None,
            terms: None,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        },
        Command::ScanCode { ticket, scan: samples::scan(), attempt_digest: Digest([2; 32]), is_correct: true },
        Command::ScanCode { ticket, scan: samples::scan(), attempt_digest: Digest([3; 32]), is_correct: false },
        Command::Approve {
            ticket,
            approval,
            envelope: vec![1, 2],
            number: MatchNumber::new(42),
            session_lifetime_ms: 0,
        },
        Command::AttachCode { account: account.clone(), ticket, requester, lookup: None },
        Command::HoldCode { account: account.clone(), ticket },
        Command::DetachCode { account, ticket },
    ]
}

#[test]
fn round_trips() {
    for (key, record) in records() {
        check_record(&key, record);
        check_key(ShardId(7), key);
    }
    for command in commands() {
        check_entry(entry_of(command.clone()));
        let invocation = samples::invocation(Principal::Cluster, command);
        let typed = Some(b"BCDFGHJK".to_vec());
        let submission =
            Submission { envelope: invocation, proof: None, possession: None, reference: typed, propose_within_ms: 5 };
        assert_eq!(codec::decode_submission(&codec::encode_submission(&submission)), Ok(submission));
    }
    for rejection in rejections() {
        check_committed(commit_result(Err(rejection)));
    }
    check_query(Query::Code(samples::account_id()));
    let requester = samples::ticket(TicketState::Open).requester;
    let code = CodeAnswer { ticket: TicketId([1; 16]), requester, age_ms: 2, ttl_ms: 3, state: CodeState::Held };
    [Answer::Code(None), Answer::Code(Some(Box::new(code)))].into_iter().for_each(check_answer);
}

#[test]
fn key_order_matches_core() {
    let mut keys: Vec<Key> = samples::records().into_iter().chain(records()).map(|(key, _)| key).collect();
    keys.sort();
    let bytes: Vec<_> = keys.iter().map(|key| keys::state(ShardId(7), 3, key)).collect();
    for (keys, bytes) in keys.windows(2).zip(bytes.windows(2)) {
        assert_eq!(keys[0].cmp(&keys[1]), bytes[0].cmp(&bytes[1]), "{keys:?}");
    }
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    for (n, (key, record)) in records().into_iter().enumerate() {
        golden.add(&format!("key.{n}"), &keys::state(ShardId(258), 1, &key));
        golden.add(&format!("record.{n}"), &codec::encode_record(&record));
    }
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.check(GOLDEN);
    let lines: std::collections::BTreeMap<_, _> = GOLDEN.lines().filter_map(|line| line.split_once(' ')).collect();
    for (n, (key, record)) in records().into_iter().enumerate() {
        let bytes = unhex(lines[format!("record.{n}").as_str()]).unwrap().into();
        assert_eq!(codec::decode_record(&key, &bytes), Ok(record));
    }
}
