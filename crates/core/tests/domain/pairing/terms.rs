//! Tickets with terms: the policy's rules, the code index (I32) and the early removal of unscanned tickets (I33).

use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::code::MatchNumber;
use kindred_core::crypto::canonical::{DeviceProof, proof_bytes};
use kindred_core::crypto::nonce::nonce;
use kindred_core::id::Digest;
use kindred_core::limits::{CODES_OVER_MAX, OPEN_NONCE_TTL_MS, TICKET_KEPT_MS, UNSCANNED_TICKET_KEPT_MS};
use kindred_core::migration::slots::{SlotBatch, SlotMigrationStep};
use kindred_core::model::{StepUp, TicketTerms};
use kindred_core::state_machine::apply::link_command;
use kindred_core::state_machine::authenticate::authenticate;
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::signed_request;

use crate::support::signing::*;
use crate::support::*;

const TTL_MS: u64 = 30_000;
const TERMS: TicketTerms = TicketTerms {
    policy_version: 7,
    trial: None,
    ttl_ms: TTL_MS,
    step_up: StepUp::Never,
    companions_max: None,
    code_tries_max: 2,
};

fn code_method() -> Method {
    Method::Code { account: account(1), wrong_tries: 0 }
}

fn digest(ticket: &TicketId) -> Digest {
    TICKET_KEY.code(ticket).lookup_digest(&account(1))
}

fn is_of_ticket(key: &Key) -> bool {
    matches!(key, Key::Ticket(_) | Key::TicketReply(..) | Key::Codes(_) | Key::CodeIndex(..))
}

/// Lets `ms` pass and does what a leader would: expires `tickets` and removes what is due.
fn pass(shard: &mut Shard, ms: u64, tickets: &[TicketId]) {
    shard.sleep(ms);
    shard.by_cluster(Command::Expire { tickets: tickets.to_vec() }).unwrap();
    shard.tick(1);
}

struct Fixture {
    shard: Shard,
    primary: Session,
}

impl Fixture {
    fn new() -> Self {
        let (shard, _, primary) = Shard::with_account();
        let mut fixture = Self { shard, primary };
        fixture.deliver();
        fixture
    }

    /// Opens a ticket in Lyon for the device with `key(n)`.
    fn open(&mut self, n: u8, method: Method, terms: Option<TicketTerms>) -> TicketId {
        let ticket = ticket_id(n, 1);
        let requester = Requester { location: "Lyon".into(), ..Requester::default() };
        let code_digest = (method != Method::Qr && terms.is_some()).then(|| digest(&ticket));
        let region_key = Some(TICKET_KEY.id());
        let open = Command::Open {
            ticket,
            device_key: key(n),
            method,
            requester,
            key: region_key,
            terms,
            code_digest,
            context: None,
            session_lifetime_ms: 0,
        };
        self.shard.run(invocation(request(1), Principal::Key(key(n)), open)).unwrap();
        self.deliver();
        ticket
    }

    /// Delivers the code notifications and empties the outbox.
    fn deliver(&mut self) {
        for item in self.shard.memory.outbox(0, usize::MAX).unwrap() {
            let notice = match item.effect {
                Effect::AttachCode { account, ticket, requester, lookup } => {
                    Command::AttachCode { account, ticket, requester, lookup }
                }
                Effect::HoldCode { account, ticket } => Command::HoldCode { account, ticket },
                Effect::DetachCode { account, ticket } => Command::DetachCode { account, ticket },
                _ => Command::Tick,
            };
            self.shard.by_cluster(notice).unwrap();
            self.shard.by_cluster(Command::AckEffects { effects: vec![item.id] }).unwrap();
        }
    }

    fn by_primary(&mut self, command: Command) -> Reply {
        self.shard.submit(self.shard.principal(&account(1), &self.primary), command)
    }

    fn scan_from(&self, location: Option<&str>) -> Scan {
        Scan { location: location.map(str::to_owned), ..scan(&self.shard.account(&account(1)), &self.primary) }
    }

    fn scan(&mut self, ticket: TicketId, location: Option<&str>) -> Reply {
        self.by_primary(Command::Scan { ticket, scan: self.scan_from(location) })
    }

    fn type_code(&mut self, ticket: TicketId, is_correct: bool) -> Reply {
        let scan = self.scan_from(None);
        self.by_primary(Command::ScanCode { ticket, scan, attempt_digest: Digest([0; 32]), is_correct })
    }

    fn approve(&mut self, n: u8, kind: ApprovalKind, number: Option<MatchNumber>) -> Reply {
        let ticket = ticket_id(n, 1);
        let approval = Approval { kind, ..approval(&self.shard.account(&account(1)), &self.primary, &ticket, n) };
        self.by_primary(Command::Approve {
            ticket,
            approval,
            envelope: ENVELOPE.to_vec(),
            number,
            session_lifetime_ms: 0,
        })
    }

    fn link(&mut self, n: u8, terms: TicketTerms, kind: ApprovalKind) -> Reply {
        let ticket = self.open(n, Method::Qr, Some(terms));
        self.scan(ticket, None).unwrap();
        self.approve(n, kind, None).unwrap();
        self.shard.run(link_command(&self.shard.ticket(&ticket)).unwrap())
    }

    fn cancel(&mut self, n: u8) {
        self.shard.submit(Principal::Key(key(n)), Command::Cancel { ticket: ticket_id(n, 1) }).unwrap();
        self.deliver();
    }

    fn find(&self, ticket: &TicketId) -> Answer {
        self.shard.query(&Query::CodeIndex(account(1), digest(ticket)))
    }
}

#[test]
fn ticket_expires_after_its_own_lifetime() {
    let mut fixture = Fixture::new();
    let ticket = fixture.open(2, Method::Qr, Some(TERMS));
    fixture.shard.sleep(TTL_MS - 1);
    assert_eq!(reply_name(&fixture.scan(ticket, None)), "scanned");
    fixture.shard.sleep(1);
    assert_eq!(fixture.approve(2, ApprovalKind::Link, None), Err(Rejection::TicketExpired));
}

#[test]
fn step_up_rule_decides_whether_a_qr_approval_needs_the_number() {
    for (step_up, scanned_from, needs_number) in [
        (StepUp::Never, Some("Oslo"), false),
        (StepUp::DifferentContext, Some("Lyon"), false),
        (StepUp::DifferentContext, Some("Oslo"), true),
        (StepUp::DifferentContext, Some(""), true),
        (StepUp::DifferentContext, None, true),
        (StepUp::Always, Some("Lyon"), true),
    ] {
        let mut fixture = Fixture::new();
        let ticket = fixture.open(2, Method::Qr, Some(TicketTerms { step_up, ..TERMS }));
        fixture.scan(ticket, scanned_from).unwrap();
        assert_eq!(fixture.shard.ticket(&ticket).needs_number_match(), needs_number, "{step_up:?} {scanned_from:?}");
        let number = MatchNumber::of(&key(2), &ticket);
        let wrong = MatchNumber::new((number.number() + 1) % 10_000);
        assert_eq!(fixture.approve(2, ApprovalKind::Link, wrong), Err(Rejection::StepUpRequired));
        if needs_number {
            assert_eq!(fixture.approve(2, ApprovalKind::Link, None), Err(Rejection::StepUpRequired));
        }
        assert_eq!(reply_name(&fixture.approve(2, ApprovalKind::Link, needs_number.then_some(number))), "approved");
    }
}

#[test]
fn policy_limit_refuses_a_link_and_evicts_nothing() {
    let mut fixture = Fixture::new();
    let terms = TicketTerms { companions_max: Some(1), ..TERMS };
    let first = receipt(&fixture.link(2, terms.clone(), ApprovalKind::Link)).session;
    let before = fixture.shard.account(&account(1));
    assert_eq!(before.sessions[1].policy_version, 7);
    let Some(Record::Change(change)) = fixture.shard.memory.get(&Key::Change(account(1), 2)).unwrap() else { panic!() };
    assert_eq!(change.added[0].policy_version, 7);

    let full = fixture.link(3, terms.clone(), ApprovalKind::Link);
    assert_eq!(full, refused(Rejection::PolicyLimitReached { now: 1, max: 1 }));
    assert_eq!(fixture.shard.account(&account(1)), before);
    assert_eq!(receipt(&fixture.link(4, terms, ApprovalKind::LinkReplacing(first))).sessions_after.len(), 2);
    assert_eq!(receipt(&fixture.link(5, TERMS, ApprovalKind::Link)).sessions_after.len(), 3);
}

#[test]
fn ticket_locks_after_its_own_number_of_wrong_codes() {
    let mut fixture = Fixture::new();
    let ticket = fixture.open(2, code_method(), Some(TERMS));
    for left in [1, 0] {
        assert_eq!(fixture.type_code(ticket, false), Err(Rejection::CodeMismatch { left }));
    }
    for is_correct in [true, false] {
        assert_eq!(fixture.type_code(ticket, is_correct), Err(Rejection::TicketLocked));
    }
}

#[test]
fn every_code_finds_its_own_ticket() {
    let mut fixture = Fixture::new();
    let count = 3 * u8::try_from(CODES_OVER_MAX).unwrap();
    let tickets: Vec<_> = (2..count).map(|n| fixture.open(n, code_method(), Some(TERMS))).collect();
    for ticket in &tickets {
        assert_eq!(fixture.find(ticket), Answer::CodeIndex(Some(*ticket)));
    }
    assert_eq!(fixture.find(&ticket_id(200, 1)), Answer::CodeIndex(None));
    assert_eq!(reply_name(&fixture.type_code(tickets[0], true)), "scanned");
    let migrating = fixture.shard.memory.account_records(&account(1), usize::MAX).unwrap();
    assert!(migrating.iter().all(|(key, _)| !matches!(key, Key::CodeIndex(..))), "strangers cannot enlarge an account");
}

#[test]
fn wrong_code_is_not_told_how_another_ticket_ended() {
    let mut fixture = Fixture::new();
    let ticket = fixture.open(2, code_method(), Some(TERMS));
    fixture.cancel(2);
    assert_eq!(fixture.type_code(ticket, false), Err(Rejection::TicketNotFound));
    assert_eq!(fixture.type_code(ticket, true), Err(Rejection::TicketCancelled));
}

#[test]
fn unscanned_tickets_leave_nothing_behind() {
    let mut fixture = Fixture::new();
    let records = fixture.shard.count(|_| true);
    let methods = [(2, Method::Qr), (3, code_method()), (4, Method::Qr), (5, code_method())];
    let tickets = methods.map(|(n, method)| fixture.open(n, method, Some(TERMS)));
    fixture.cancel(4);
    fixture.cancel(5);
    fixture.shard.sleep(TTL_MS);
    assert_eq!(fixture.scan(tickets[0], None), Err(Rejection::TicketExpired));
    pass(&mut fixture.shard, 0, &tickets);
    fixture.deliver();
    let stored = |shard: &Shard| shard.count(|key| matches!(key, Key::Ticket(_)));
    pass(&mut fixture.shard, UNSCANNED_TICKET_KEPT_MS - TTL_MS - 1, &[]);
    assert_eq!(stored(&fixture.shard), 4);
    pass(&mut fixture.shard, 1, &[]);
    assert_eq!(stored(&fixture.shard), 2, "the cancelled tickets ended first");
    pass(&mut fixture.shard, TTL_MS, &[]);
    assert_eq!((fixture.shard.count(is_of_ticket), fixture.shard.count(|_| true)), (0, records));
}

#[test]
fn scanned_tickets_and_those_without_terms_are_kept_for_a_day() {
    let mut fixture = Fixture::new();
    let scanned = fixture.open(2, Method::Qr, Some(TERMS));
    fixture.scan(scanned, None).unwrap();
    let mistyped = fixture.open(3, code_method(), Some(TERMS));
    fixture.type_code(mistyped, false).unwrap_err();
    let tickets = [scanned, mistyped, fixture.open(4, Method::Qr, None)];
    pass(&mut fixture.shard, HOUR_MS, &tickets);
    pass(&mut fixture.shard, TICKET_KEPT_MS - 1, &[]);
    assert!(tickets.iter().all(|ticket| fixture.shard.ticket(ticket).state == TicketState::Expired));
    pass(&mut fixture.shard, 1, &[]);
    assert_eq!(fixture.shard.count(is_of_ticket), 0);
}

#[test]
fn slot_migration_keeps_the_index_and_the_early_removal() {
    let mut fixture = Fixture::new();
    let open = fixture.open(2, code_method(), Some(TERMS));
    fixture.open(3, Method::Qr, Some(TERMS));
    fixture.cancel(3);
    let moving = fixture.shard.memory.records.iter().filter(|(key, _)| is_of_ticket(key) && key.slot().is_some());
    let records = moving.map(|(key, record)| (key.clone(), record.clone())).collect();

    let mut destination = Shard::default();
    destination.skip_checks();
    destination.sleep(77 * HOUR_MS);
    let map = ShardMap::initial(&["north".into()], 1).with_new_shard(ShardId(100), Slots::range(0..Slot::COUNT));
    let learn = SlotMigrationStep::Learn { shard: ShardId(10_000), map: Box::new(map.with_stage(Stage::Moving)) };
    let batch = SlotBatch { epoch: 3, time_ms: fixture.shard.now(), idle_ms: 0, records };
    for step in [learn, SlotMigrationStep::Stage(Box::new(batch))] {
        destination.by_cluster(Command::Transfer(step)).unwrap();
    }
    // Stands in for the end of the migration, after which the destination serves the slots.
    destination.memory.records.insert(Key::Shard, Record::Shard(Clock { ownership: None, ..destination.clock() }));

    pass(&mut destination, TTL_MS, &[open]);
    assert_eq!(destination.query(&Query::CodeIndex(account(1), digest(&open))), Answer::CodeIndex(Some(open)));
    pass(&mut destination, UNSCANNED_TICKET_KEPT_MS, &[]);
    assert_eq!(destination.count(|key| is_of_ticket(key) || matches!(key, Key::Timer(..))), 0);
}

/// A request to open a CODE ticket, signed with a nonce from shard time 0.
fn signed_open() -> (TicketId, Submission) {
    let device_key = public_key(2);
    let request = request(1);
    let ticket = TicketId::compose(OTHER_REGION, Slot::of(device_key.as_bytes()), &device_key, &request);
    let method = code_method();
    let requester = Requester::default();
    let code_digest = Some(Digest([7; 32]));
    let command = Command::Open {
        ticket,
        device_key,
        method,
        requester,
        key: None,
        terms: Some(TERMS),
        code_digest,
        context: None,
        session_lifetime_ms: 0,
    };
    let (method, hash) = signed_request::of_command(&command, None).unwrap();
    let nonce = nonce(&TICKET_KEY, SHARD, 0).to_vec();
    let unsigned = Signature([0; 64]);
    let mut proof = DeviceProof { account: None, session: None, request, auth_epoch: 0, nonce, signature: unsigned };
    proof.signature = signature(2, &proof_bytes(&CLUSTER, method, &proof, &hash));
    let invocation = invocation(request, Principal::Key(device_key), command);
    (
        ticket,
        Submission {
            envelope: invocation,
            proof: Some(proof),
            possession: None,
            reference: None,
            propose_within_ms: 5_000,
        },
    )
}

#[test]
fn replayed_open_does_not_revive_a_removed_ticket() {
    let mut shard = Shard::default();
    let (ticket, open) = signed_open();
    let authenticate_at =
        |shard: &Shard, now_ms| authenticate(&shard.memory, &context(now_ms), &open).unwrap().map_err(Box::new);
    let authenticated = authenticate_at(&shard, OPEN_NONCE_TTL_MS).unwrap();
    assert!(matches!(authenticated.command, Command::Open { code_digest, .. } if code_digest == Some(digest(&ticket))));
    shard.run(authenticated).unwrap();
    shard.submit(Principal::Key(public_key(2)), Command::Cancel { ticket }).unwrap();

    pass(&mut shard, UNSCANNED_TICKET_KEPT_MS - 1, &[]);
    assert_eq!(reply_name(&authenticate_at(&shard, shard.now()).unwrap_err().reply), "cancelled");
    pass(&mut shard, 1, &[]);
    assert_eq!(reply_name(&authenticate_at(&shard, shard.now()).unwrap_err().reply), "NonceStale");
}
