//! Round-trip and golden tests for ticket terms and the code index, which cluster version 2 adds.

use kindred_core::code::{AttachedCode, CodeIndex, CodeLookup, CodeState, Codes};
use kindred_core::id::{Digest, ShardId, TicketId};
use kindred_core::model::{
    ApprovalKind, Method, Rejection, Scan, StepUp, Ticket, TicketOutcome, TicketState, TicketTerms, Trial,
};
use kindred_core::outcome::{Effect, OutboxItem};
use kindred_core::state::{Key, Record, Timer};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::{codec, keys};

use crate::samples::{self, account_id};
use crate::support::{Golden, check_answer, check_entry, check_key, check_query, check_record, entry_of};

const TICKET: TicketId = TicketId([1; 16]);
const DIGEST: Digest = Digest([9; 32]);
const LOOKUP: Option<CodeLookup> = Some(CodeLookup { digest: DIGEST, ttl_ms: 30_000 });

fn terms(step_up: StepUp) -> Option<TicketTerms> {
    let is_trial = step_up != StepUp::Never;
    Some(TicketTerms {
        policy_version: 7,
        trial: is_trial.then_some(Trial { rollout: 8, stage: 2, is_candidate: step_up == StepUp::Always }),
        ttl_ms: 30_000,
        step_up,
        companions_max: is_trial.then_some(3),
        code_tries_max: 4,
    })
}

fn located_scan() -> Scan {
    Scan { location: Some("Liège".into()), ..samples::scan() }
}

/// In key order.
fn records() -> Vec<(Key, Record)> {
    let ticket = |step_up, state| {
        (Key::Ticket(TICKET), Record::Ticket(Ticket { terms: terms(step_up), ..samples::ticket(state) }.into()))
    };
    let requester = samples::ticket(TicketState::Open).requester;
    let code = AttachedCode {
        ticket: TICKET,
        requester: requester.clone(),
        attached_at_ms: 4,
        standing: CodeState::Waiting,
        ttl_ms: Some(30_000),
    };
    let effect = Effect::AttachCode { account: account_id(), ticket: TICKET, requester, lookup: LOOKUP };
    let full = TicketOutcome::Refused(Rejection::PolicyLimitReached { now: 4, max: 3 });
    vec![
        (Key::Outcome(account_id(), TICKET), Record::Outcome(full)),
        ticket(StepUp::Never, TicketState::Open),
        ticket(StepUp::DifferentContext, TicketState::Scanned(located_scan())),
        ticket(StepUp::Always, TicketState::Expired),
        (Key::Timer(77, Timer::CodesRemoval(account_id())), Record::Timer),
        (Key::Timer(77, Timer::CodeIndexRemoval(account_id(), DIGEST)), Record::Timer),
        (Key::Timer(77, Timer::RevokedRemoval(0)), Record::Timer),
        (Key::Outbox(9), Record::Outbox(OutboxItem { id: 9, due_ms: 10, effect })),
        (Key::Codes(account_id()), Record::Codes(Codes { attached: Some(code), over: Vec::new(), until_ms: 7 })),
        (Key::CodeIndex(account_id(), DIGEST), Record::CodeIndex(CodeIndex { ticket: TICKET, until_ms: 77 })),
    ]
}

fn commands() -> Vec<Command> {
    let Ticket { device_key, requester, .. } = samples::ticket(TicketState::Open);
    vec![
        Command::Open {
            ticket: TICKET,
            device_key,
            method: Method::Code { account: account_id(), wrong_tries: 0 },
            requester: requester.clone(),
            key: None,
            terms: terms(StepUp::Always),
            code_digest: Some(DIGEST),
            context: None,
            session_lifetime_ms: 0,
        },
        Command::Scan { ticket: TICKET, scan: located_scan() },
        Command::Link {
            ticket: TICKET,
            device_key,
            device: requester.device.clone(),
            approval: samples::approval(ApprovalKind::Link),
            approver_key: None,
            companions_max: Some(3),
            session_lifetime_ms: 0,
        },
        Command::AttachCode { account: account_id(), ticket: TICKET, requester, lookup: LOOKUP },
    ]
}

#[test]
fn round_trips() {
    for (key, record) in records() {
        check_record(&key, record);
        check_key(ShardId(7), key);
    }
    for command in commands() {
        check_entry(entry_of(command));
    }
    check_query(Query::CodeIndex(account_id(), DIGEST));
    [None, Some(TICKET)].map(Answer::CodeIndex).into_iter().for_each(check_answer);
}

#[test]
fn key_order_matches_core() {
    let keys: Vec<Key> = records().into_iter().map(|(key, _)| key).chain([Key::RegionKeys]).collect();
    assert!(keys.is_sorted());
    assert!(keys.iter().map(|key| keys::state(ShardId(7), 3, key)).is_sorted());
}

#[test]
fn matches_golden_file() {
    let mut golden = Golden::default();
    for (n, (key, record)) in records().into_iter().enumerate() {
        golden.add(&format!("key.{n}"), &keys::state(ShardId(258), 1, &key));
        golden.add(&format!("record.{n}"), &codec::encode_record(&record));
    }
    golden.add_all("entry", commands().into_iter().map(entry_of), codec::encode_entry);
    golden.check(include_str!("golden_ticket_terms.txt"));
}
