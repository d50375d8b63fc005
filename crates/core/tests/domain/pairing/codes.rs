//! Typed codes: each failed attempt counts once, a locked ticket never links, an account has one code at a time, and an
//! approval needs the match number.

use std::collections::BTreeSet;

use crate::support::*;
use kindred_core::code::{Code, CodeState, MatchNumber};
use kindred_core::id::Digest;
use kindred_core::limits::{CODE_TICKET_TTL_MS, CODE_TRIES_MAX, CODES_KEPT_MS, CODES_OVER_MAX};
use kindred_core::outcome::Effect;
use proptest::prelude::*;

/// The companion's key.
const NEW: u8 = 100;

struct Pairing {
    shard: Shard,
    ann: (AccountId, Session),
    ticket: TicketId,
}

fn open(n: u8, opened_by: u64, account: &AccountId) -> Invocation {
    let method = Method::Code { account: account.clone(), wrong_tries: 3 };
    let requester = Requester { location: format!("place {n}"), ..Requester::default() };
    let command = Command::Open {
        ticket: ticket_id(n, opened_by),
        device_key: key(n),
        method,
        requester,
        key: None,
        terms: None,
        code_digest: None,
        context: None,
        session_lifetime_ms: 0,
    };
    invocation(request(opened_by), Principal::Key(key(n)), command)
}

impl Pairing {
    fn opened() -> Self {
        let mut shard = Shard::default();
        let ann = shard.registered(1);
        let mut pairing = Self { shard, ticket: ticket_id(NEW, 77), ann };
        pairing.shard.run(open(NEW, 77, &pairing.ann.0.clone())).unwrap();
        pairing.deliver_notifications();
        pairing
    }

    fn scan_command(&self, account: &AccountId, session: &Session, guess: u8) -> (Principal, Command) {
        let account = self.shard.account(account);
        // Guess 0 is the correct code.
        let command = Command::ScanCode {
            ticket: self.ticket,
            scan: scan(&account, session),
            attempt_digest: Digest([guess; 32]),
            is_correct: guess == 0,
        };
        (session_principal(&account, session), command)
    }

    fn attempt(&mut self, guess: u8) -> Reply {
        let (principal, command) = self.scan_command(&self.ann.0, &self.ann.1, guess);
        self.shard.submit(principal, command)
    }

    fn attempt_as(&mut self, id: RequestId, guess: u8) -> Reply {
        let (principal, command) = self.scan_command(&self.ann.0, &self.ann.1, guess);
        self.shard.run(invocation(id, principal, command))
    }

    fn submit_approval(&mut self, number: Option<MatchNumber>) -> Reply {
        let account = self.shard.account(&self.ann.0);
        let signed = approval(&account, &self.ann.1, &self.ticket, NEW);
        let Command::Approve { ticket, approval, envelope, .. } = approve(self.ticket, signed) else { panic!() };
        let command = Command::Approve { ticket, approval, envelope, number, session_lifetime_ms: 0 };
        self.shard.submit(session_principal(&account, &self.ann.1), command)
    }

    fn number(&self) -> Option<MatchNumber> {
        Some(MatchNumber::of(&key(NEW), &self.ticket))
    }

    fn wrong_tries(&self) -> u8 {
        match self.shard.ticket(&self.ticket).method {
            Method::Code { wrong_tries, .. } => wrong_tries,
            Method::Qr | Method::UnboundCode => panic!("expected a CODE ticket"),
        }
    }

    fn state(&self) -> &'static str {
        state_name(&self.shard.ticket(&self.ticket).state)
    }

    /// Delivers the outbox's code notifications to the account.
    fn deliver_notifications(&mut self) {
        for item in self.shard.memory.outbox(0, 100).unwrap() {
            let command = match item.effect {
                Effect::AttachCode { account, ticket, requester, lookup } => {
                    Command::AttachCode { account, ticket, requester, lookup }
                }
                Effect::HoldCode { account, ticket } => Command::HoldCode { account, ticket },
                Effect::DetachCode { account, ticket } => Command::DetachCode { account, ticket },
                _ => continue,
            };
            let _ = self.shard.by_cluster(command);
            self.shard.by_cluster(Command::AckEffects { effects: vec![item.id] }).unwrap();
        }
    }

    fn attached(&self) -> Option<TicketId> {
        let query = Query::Code(self.ann.0.clone());
        match self.shard.query(&query) {
            Answer::Code(code) => code.filter(|code| code.state != CodeState::Over).map(|code| code.ticket),
            other => panic!("{other:?}"),
        }
    }

    /// Opens a newer ticket for ann and delivers its notification.
    fn open_another(&mut self, n: u8) -> TicketId {
        self.shard.run(open(n, 900, &self.ann.0.clone())).unwrap();
        self.deliver_notifications();
        ticket_id(n, 900)
    }
}

#[test]
fn five_wrong_codes_lock_the_ticket() {
    let mut pairing = Pairing::opened();
    for left in (0..CODE_TRIES_MAX).rev() {
        assert_eq!(pairing.state(), "open");
        assert_eq!(pairing.attempt(1 + left), Err(Rejection::CodeMismatch { left }));
    }
    assert_eq!(pairing.state(), "locked");
    assert_eq!(pairing.attempt(0), Err(Rejection::TicketLocked));
    assert_eq!(pairing.attempt(9), Err(Rejection::TicketLocked));
    assert_eq!(pairing.submit_approval(pairing.number()), Err(Rejection::TicketLocked));
    pairing.deliver_notifications();
    assert_eq!(pairing.attached(), None, "the code is detached");
}

#[test]
fn retried_attempt_counts_once() {
    let mut pairing = Pairing::opened();
    for _ in 0..4 {
        assert_eq!(pairing.attempt_as(request(5), 1), Err(Rejection::CodeMismatch { left: 4 }));
    }
    assert_eq!(pairing.wrong_tries(), 1);
    assert_eq!(pairing.attempt_as(request(5), 0), Err(Rejection::RequestIdReused));
    assert_eq!(pairing.state(), "open");
    assert_eq!(reply_name(&pairing.attempt(0)), "scanned");
}

#[test]
fn wrong_code_counts_after_a_correct_one() {
    let mut pairing = Pairing::opened();
    assert_eq!(reply_name(&pairing.attempt(0)), "scanned");
    for left in (0..CODE_TRIES_MAX).rev() {
        assert_eq!(pairing.attempt(1 + left), Err(Rejection::CodeMismatch { left }));
    }
    assert_eq!(pairing.state(), "locked");
    assert_eq!(pairing.submit_approval(pairing.number()), Err(Rejection::TicketLocked));
}

#[test]
fn approval_needs_the_match_number() {
    let mut pairing = Pairing::opened();
    assert_eq!(pairing.submit_approval(pairing.number()), Err(Rejection::TicketNotReady));
    pairing.attempt(0).unwrap();
    let other = MatchNumber::new((pairing.number().unwrap().number() + 1) % 10_000);
    assert_eq!(pairing.submit_approval(None), Err(Rejection::StepUpRequired));
    assert_eq!(pairing.submit_approval(other), Err(Rejection::StepUpRequired));
    assert_eq!(pairing.state(), "scanned");
    assert_eq!(reply_name(&pairing.submit_approval(pairing.number())), "approved");
}

#[test]
fn code_ticket_is_scannable_only_by_its_account() {
    let mut pairing = Pairing::opened();
    let bob = pairing.shard.registered(2);
    let (by_bob, typed_by_bob) = pairing.scan_command(&bob.0, &bob.1, 0);
    assert_eq!(pairing.shard.submit(by_bob, typed_by_bob), Err(Rejection::TicketNotFound));
    // A CODE ticket cannot be scanned by ref.
    let ann = pairing.shard.account(&pairing.ann.0);
    let by_ref = Command::Scan { ticket: pairing.ticket, scan: scan(&ann, &pairing.ann.1) };
    assert_eq!(pairing.shard.submit(session_principal(&ann, &pairing.ann.1), by_ref), Err(Rejection::TicketNotFound));
    // A QR ticket cannot be scanned by code.
    pairing.shard.run(crate::support::open(NEW, 78)).unwrap();
    pairing.ticket = ticket_id(NEW, 78);
    assert_eq!(pairing.attempt(0), Err(Rejection::TicketNotFound));
    // An attempt without a proof by the named session is not counted.
    pairing.ticket = ticket_id(NEW, 77);
    let (_, typed) = pairing.scan_command(&pairing.ann.0, &pairing.ann.1, 1);
    assert_eq!(pairing.shard.submit(Principal::Key(key(1)), typed), Err(Rejection::ProofInvalid));
    assert_eq!(pairing.wrong_tries(), 0);
}

#[test]
fn code_expires_after_its_ttl() {
    let mut pairing = Pairing::opened();
    pairing.shard.sleep(CODE_TICKET_TTL_MS - 1);
    assert_eq!(reply_name(&pairing.attempt(1)), "CodeMismatch");
    assert_eq!(pairing.attached(), Some(pairing.ticket));
    pairing.shard.sleep(1);
    assert_eq!(pairing.attempt(0), Err(Rejection::TicketExpired));
    assert_eq!(pairing.wrong_tries(), 1, "an attempt after expiry is not counted");
    assert_eq!(pairing.attached(), None);
    pairing.shard.by_cluster(Command::Expire { tickets: vec![pairing.ticket] }).unwrap();
    assert_eq!(pairing.state(), "expired");
}

#[test]
fn newer_code_replaces_only_an_untyped_one() {
    let mut pairing = Pairing::opened();
    assert_eq!(pairing.attached(), Some(pairing.ticket));
    let second = pairing.open_another(101);
    assert_eq!(pairing.attached(), Some(second));
    // The older ticket stays open, so that it cannot be told apart from a ticket for a nonexistent account.
    assert_eq!(pairing.state(), "open");

    pairing.ticket = second;
    pairing.attempt(0).unwrap();
    pairing.deliver_notifications();
    pairing.open_another(102);
    assert_eq!(pairing.attached(), Some(second), "a typed code is not replaced");
    let ann = pairing.shard.account(&pairing.ann.0);
    pairing.shard.submit(session_principal(&ann, &pairing.ann.1), Command::Deny { ticket: second }).unwrap();
    pairing.deliver_notifications();
    assert_eq!(pairing.attached(), None, "the code opened in the meantime is not attached later");
    let fourth = pairing.open_another(103);
    assert_eq!(pairing.attached(), Some(fourth));
}

#[test]
fn late_notification_revives_no_code() {
    let mut pairing = Pairing::opened();
    let attach =
        |ticket| Command::AttachCode { account: account(1), ticket, requester: Requester::default(), lookup: None };
    let first = pairing.ticket;
    let second = pairing.open_another(101);
    pairing.shard.by_cluster(attach(first)).unwrap();
    assert_eq!(pairing.attached(), Some(second));
    // Detached before it was attached.
    let third = ticket_id(102, 1);
    pairing.shard.by_cluster(Command::DetachCode { account: account(1), ticket: third }).unwrap();
    pairing.shard.by_cluster(attach(third)).unwrap();
    assert_eq!(pairing.attached(), Some(second));
    // The list of closed tickets is bounded, and the record eventually expires.
    for n in 0..200 {
        pairing.shard.by_cluster(attach(ticket_id(103, n))).unwrap();
    }
    let Some(Record::Codes(codes)) = pairing.shard.memory.get(&Key::Codes(account(1))).unwrap() else {
        panic!("no codes")
    };
    assert_eq!(codes.over.len(), CODES_OVER_MAX);
    pairing.shard.sleep(CODES_KEPT_MS);
    pairing.shard.tick(3);
    assert_eq!(pairing.shard.count(|key| matches!(key, Key::Codes(_))), 0);
    let timers = |key: &Key| matches!(key, Key::Timer(_, Timer::CodesRemoval(_)));
    assert_eq!(pairing.shard.count(timers), 0);
}

#[test]
fn ticket_does_not_reveal_whether_account_exists() {
    let mut pairing = Pairing::opened();
    let absent = AccountId::new(b"nobody").unwrap();
    let known = open(101, 5, &account(1));
    let unknown = open(101, 6, &absent);
    let known = pairing.shard.run(known).unwrap();
    let unknown = pairing.shard.run(unknown).unwrap();
    let (Outcome::Ticket(a), Outcome::Ticket(b)) = (known, unknown) else { panic!("no tickets") };
    let mut a = a.as_ref().clone();
    let mut b = b.as_ref().clone();
    let count = |ticket: &Ticket| ticket.replies.as_ref().map(|replies| (replies.inline.len(), replies.has_overflow));
    assert_eq!(count(&a), count(&b));
    (a.id, a.opened_by, a.method, a.replies) = (b.id, b.opened_by, b.method.clone(), b.replies.clone());
    assert_eq!(a, b);
    b.state = TicketState::Open;
    pairing.deliver_notifications();
    assert_eq!(pairing.shard.count(|key| *key == Key::Codes(absent.clone())), 0);
    let attach = Command::AttachCode { account: absent, ticket: b.id, requester: Requester::default(), lookup: None };
    assert_eq!(pairing.shard.by_cluster(attach), Err(Rejection::AccountNotFound));
}

#[test]
fn second_account_scan_marks_ticket_contested() {
    let mut shard = Shard::default();
    let ann = shard.registered(1);
    let bob = shard.registered(2);
    shard.run(crate::support::open(NEW, 77)).unwrap();
    let ticket = ticket_id(NEW, 77);
    let scans = |shard: &mut Shard, scanner: &(AccountId, Session)| {
        let account = shard.account(&scanner.0);
        shard
            .submit(session_principal(&account, &scanner.1), Command::Scan { ticket, scan: scan(&account, &scanner.1) })
    };
    scans(&mut shard, &ann).unwrap();
    let version = shard.ticket(&ticket).version;
    for _ in 0..3 {
        assert_eq!(scans(&mut shard, &bob), Err(Rejection::TicketAlreadyUsed));
        let now = shard.ticket(&ticket);
        assert!(now.contested && matches!(&now.state, TicketState::Scanned(scan) if scan.account == ann.0));
        assert_eq!(now.version, version + 1, "the ticket is marked contested only once");
    }
    scans(&mut shard, &ann).unwrap();
    assert!(shard.ticket(&ticket).contested);
}

#[derive(Clone, Debug)]
enum Event {
    Attempt { request: u64, guess: u8 },
    Approve { with_number: bool },
    Deny,
    Cancel,
    Sleep(u64),
    Expire,
    OpenAnother(u8),
    Deliver,
    Redeliver { late: u8 },
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        12 => (0..9u64, prop_oneof![1 => Just(0u8), 6 => 1..4u8])
            .prop_map(|(request, guess)| Event::Attempt { request, guess }),
        2 => any::<bool>().prop_map(|with_number| Event::Approve { with_number }),
        1 => Just(Event::Deny),
        1 => Just(Event::Cancel),
        2 => prop::sample::select(vec![1_000u64, 100_000]).prop_map(Event::Sleep),
        1 => Just(Event::Expire),
        2 => (101..104u8).prop_map(Event::OpenAnother),
        3 => Just(Event::Deliver),
        3 => (0..4u8).prop_map(|late| Event::Redeliver { late }),
    ]
}

/// In any order of events: each request id with a wrong code counts once, up to five; LOCKED is terminal; approval
/// needs the match number; and the attached code is never on the closed list.
fn check_history(events: &[Event]) -> Result<(), TestCaseError> {
    let mut pairing = Pairing::opened();
    let first = pairing.ticket;
    let mut counted = BTreeSet::new();
    for event in events {
        let before = pairing.shard.ticket(&first);
        match event {
            Event::Attempt { request: n, guess } => {
                let reply = pairing.attempt_as(request(*n), *guess);
                if matches!(reply, Err(Rejection::CodeMismatch { .. })) {
                    counted.insert(*n);
                }
            }
            Event::Approve { with_number } => {
                let number = pairing.number().filter(|_| *with_number);
                let reply = pairing.submit_approval(number);
                let approved = |state: &TicketState| matches!(state, TicketState::Approved { .. });
                let now = pairing.shard.ticket(&first).state;
                prop_assert!(*with_number || !approved(&now) || approved(&before.state), "{reply:?}");
            }
            Event::Deny => {
                let ann = pairing.shard.account(&pairing.ann.0);
                let _ = pairing.shard.submit(session_principal(&ann, &pairing.ann.1), Command::Deny { ticket: first });
            }
            Event::Cancel => _ = pairing.shard.submit(Principal::Key(key(NEW)), Command::Cancel { ticket: first }),
            Event::Sleep(ms) => pairing.shard.sleep(*ms),
            Event::Expire => _ = pairing.shard.by_cluster(Command::Expire { tickets: vec![first] }),
            Event::OpenAnother(n) => _ = pairing.shard.run(open(*n, 900, &pairing.ann.0.clone())),
            Event::Deliver => pairing.deliver_notifications(),
            Event::Redeliver { late } => {
                let account = pairing.ann.0.clone();
                let ticket = first;
                let _ = pairing.shard.by_cluster(match late {
                    0 => Command::AttachCode { account, ticket, requester: Requester::default(), lookup: None },
                    1 => Command::HoldCode { account, ticket },
                    2 => Command::Tick,
                    _ => Command::AttachCode {
                        account,
                        ticket: ticket_id(104, 3),
                        requester: Requester::default(),
                        lookup: None,
                    },
                });
            }
        }
        let now = pairing.shard.ticket(&first);
        let locked = |state: &TicketState| *state == TicketState::Locked;
        prop_assert_eq!(usize::from(pairing.wrong_tries()), counted.len());
        prop_assert!(pairing.wrong_tries() <= CODE_TRIES_MAX);
        prop_assert_eq!(locked(&now.state), pairing.wrong_tries() == CODE_TRIES_MAX);
        let is_unchanged = before == Ticket { replies: before.replies.clone(), ..now };
        prop_assert!(!locked(&before.state) || is_unchanged, "LOCKED is terminal");
        let stored = pairing.shard.memory.get(&Key::Codes(pairing.ann.0.clone())).unwrap();
        if let Some(Record::Codes(codes)) = stored {
            prop_assert!(codes.over.len() <= CODES_OVER_MAX);
            prop_assert!(codes.attached.is_none_or(|code| !codes.over.contains(&code.ticket)));
        }
    }
    Ok(())
}

proptest! {
    #![proptest_config(seeded(256, 0x636f_6465))]

    #[test]
    fn code_invariants_hold_for_random_events(
        events in prop::collection::vec(event(), 1..60)
    ) {
        check_history(&events)?;
    }
}

#[test]
fn code_and_ref_hashes_differ() {
    use kindred_core::request_hash;
    let code = Code::parse("BCDF-GHJK").unwrap();
    assert_ne!(request_hash::scan_code(&code), request_hash::scan(code.letters()));
    let ann = account(1);
    let requester = Requester::default();
    assert_ne!(request_hash::open(&key(1), &requester), request_hash::open_code(&key(1), &requester, &ann));
}
