//! Compact tickets (I36): the keys and lookups of a pairing, and idempotence without the records that it omits.

use std::cell::RefCell;

use kindred_core::account::event_log::EventBatch;
use kindred_core::account::suspension::Suspension;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::Digest;
use kindred_core::limits::{
    ACCOUNT_PAYLOAD_BYTES_MAX, LOST_LINK_TOMBSTONES_MAX, QR_TICKET_TTL_MS, RESULT_TTL_MS, TICKET_REPLIES_MAX,
};
use kindred_core::model::{Deletion, RevocationBatch, StepUp, TicketTerms};
use kindred_core::outcome::OutboxItem;
use kindred_core::state::{ReadError, View, recovered};
use kindred_core::state_machine::authenticate::examine;
use kindred_core::state_machine::command::{Decision, Submission};
use kindred_core::state_machine::query::answer;

use crate::support::signing::context;
use crate::support::*;

type Read<T> = Result<T, ReadError>;

/// Records the lookups that find nothing. A pairing must not scan, so every scan panics.
struct Counting<'a> {
    memory: &'a Memory,
    missed: RefCell<Vec<Key>>,
}

macro_rules! no_scans {
    ($($name:ident($($argument:ty),*) -> $found:ty;)*) => {
        $(fn $name(&self, $(_: $argument),*) -> Read<$found> {
            panic!("a pairing called {}", stringify!($name))
        })*
    };
}

impl View for Counting<'_> {
    fn get(&self, key: &Key) -> Read<Option<Record>> {
        let found = self.memory.get(key)?;
        self.missed.borrow_mut().extend(found.is_none().then(|| key.clone()));
        Ok(found)
    }

    no_scans! {
        timers(u64, usize) -> Vec<(u64, Timer)>;
        wall_timers(u64, usize) -> Vec<(u64, Timer)>;
        outbox(u64, usize) -> Vec<OutboxItem>;
        accounts(Option<&AccountId>, usize) -> Vec<Account>;
        deletions(Option<&AccountId>, usize) -> Vec<(AccountId, Deletion)>;
        ended_by_key(&AccountId, &PublicKey) -> Option<SessionId>;
        key_hashes(&AccountId, usize) -> Vec<(Digest, SessionId)>;
        tombstones(&AccountId, usize) -> Vec<Tombstone>;
        stubs(&AccountId, usize) -> Vec<Stub>;
        outcomes(&AccountId, usize) -> Vec<(TicketId, TicketOutcome)>;
        account_records(&AccountId, usize) -> Vec<(Key, Record)>;
        records(std::ops::RangeInclusive<Key>, usize) -> Vec<(Key, Record)>;
        revoked(u64, usize) -> Vec<(u64, RevocationBatch)>;
        events(u64, usize) -> Vec<EventBatch>;
        suspensions(Option<&AccountId>, usize) -> Vec<(AccountId, Vec<Suspension>)>;
    }
}

/// The requests that link the device with `key(n)` to `account(of)` within one shard.
struct Pairing {
    ticket: TicketId,
    open: Invocation,
    scan: Invocation,
    approve: Invocation,
    /// The Link that the saga would send.
    link: Command,
}

impl Pairing {
    fn new(shard: &Shard, of: u8, n: u8) -> Self {
        let account = shard.account(&account(of));
        let primary = &account.sessions[0];
        let device_key = key(n);
        let principal = session_principal(&account, primary);
        let id = |step| request(account.auth_epoch + step);
        let ticket = TicketId::compose(REGION, Slot::of(device_key.as_bytes()), &device_key, &request(0));
        let terms = Some(TicketTerms {
            policy_version: 0,
            trial: None,
            ttl_ms: QR_TICKET_TTL_MS,
            step_up: StepUp::Never,
            companions_max: None,
            code_tries_max: 5,
        });
        let method = Method::Qr;
        let requester = Requester::default();
        let key = Some(TICKET_KEY.id());
        let open = Command::Open {
            ticket,
            device_key,
            method,
            requester,
            key,
            terms,
            code_digest: None,
            context: None,
            session_lifetime_ms: 0,
        };
        let approval = approval(&account, primary, &ticket, n);
        Self {
            ticket,
            open: invocation(request(0), Principal::Key(device_key), open),
            scan: invocation(id(1), principal.clone(), Command::Scan { ticket, scan: scan(&account, primary) }),
            approve: invocation(id(2), principal, approve(ticket, approval.clone())),
            link: link(ticket, n, approval),
        }
    }

    fn scanned(shard: &mut Shard) -> Self {
        let pairing = Self::new(shard, 1, 2);
        shard.run(pairing.open.clone()).unwrap();
        shard.run(pairing.scan.clone()).unwrap();
        pairing
    }

    fn finish(&self, shard: &mut Shard) -> Receipt {
        shard.run(self.approve.clone()).unwrap();
        let TicketState::Linked { receipt, .. } = shard.ticket(&self.ticket).state else { panic!("not linked") };
        receipt
    }

    fn cancel(&self) -> Command {
        Command::DecideTicket { account: account(1), ticket: self.ticket, decision: Decision::Cancelled }
    }
}

/// A shard at cluster version 2 with `account(1)`.
fn shard() -> Shard {
    let (mut shard, ..) = Shard::with_account();
    shard.is_compact = true;
    shard
}

/// Admits and applies `commands` as one entry. Returns the keys written, and the keys that each of the two missed.
fn measure(shard: &mut Shard, commands: Vec<Invocation>) -> (Vec<Key>, [Vec<Key>; 2]) {
    let view = Counting { memory: &shard.memory, missed: RefCell::default() };
    answer(&view, &TICKET_KEYS, 0, &Query::Account(account(1))).unwrap();
    for invocation in commands.iter().cloned() {
        let submission =
            Submission { envelope: invocation, proof: None, possession: None, reference: None, propose_within_ms: 1 };
        assert!(examine(&view, &context(shard.now()), &submission).unwrap().is_ok());
    }
    let missed_by_authenticate = view.missed.take();
    let Shard { is_compact, event_retention_ms, .. } = *shard;
    let elapsed_ms = 0;
    let wall_ms = 0;
    let entropy = [0; 32];
    let entry = Entry {
        elapsed_ms,
        wall_ms,
        entropy,
        assigns_status_indexes: true,
        is_compact,
        event_retention_ms,
        commands,
        has_revocation_rules: false,
        has_removal_rules: false,
        steady_wall_ms: 0,
        has_lock_events: false,
    };
    let written = apply(&view, &entry, shard.index + 1, REGION).unwrap().changes.into_iter().map(|(key, _)| key);
    let missed = [missed_by_authenticate, view.missed.take()];
    assert!(shard.entry(0, entry.commands).iter().all(|(reply, _)| reply.is_ok()));
    (written.collect(), missed)
}

#[test]
fn ticket_from_memory_is_stored_once_and_only_unscanned() {
    let mut memory = shard();
    let pairing = Pairing::new(&memory, 1, 2);
    memory.run(pairing.open.clone()).unwrap();
    let store = Command::StoreTicket(memory.ticket(&pairing.ticket).into());

    let mut log = shard();
    log.by_cluster(store.clone()).unwrap();
    log.run(pairing.scan.clone()).unwrap();
    pairing.finish(&mut log);
    let linked = log.ticket(&pairing.ticket);
    log.by_cluster(store).unwrap();
    log.run(pairing.open.clone()).unwrap();
    assert_eq!(log.ticket(&pairing.ticket), linked);
    assert_eq!(shard().by_cluster(Command::StoreTicket(linked.into())), Err(Rejection::InvalidRequest("ticket")));
}

#[test]
fn link_writes_three_keys_and_misses_none() {
    const PAIRINGS: usize = 10;
    let mut shard = shard();
    (2..=10).for_each(|of| _ = shard.registered(of));
    let all: Vec<_> = (1..=10).map(|of| Pairing::new(&shard, of, 100 + of)).collect();
    let mut step = |of: fn(&Pairing) -> &Invocation| {
        let (written, missed) = measure(&mut shard, all.iter().map(of).cloned().collect());
        let shared = written.iter().filter(|key| matches!(key, Key::Shard | Key::Timer(_, Timer::Removals(_)))).count();
        (written.len() - shared, shared, missed)
    };
    // Open has to find out that its ticket is new.
    let tickets: Vec<_> = all.iter().map(|pairing| Key::Ticket(pairing.ticket)).collect();
    assert_eq!(step(|pairing| &pairing.open), (PAIRINGS, 2, [tickets.clone(), tickets]));
    assert_eq!(step(|pairing| &pairing.scan), (PAIRINGS, 1, Default::default()));
    assert_eq!(step(|pairing| &pairing.approve), (3 * PAIRINGS, 2, Default::default()));
    assert!((1..=10).all(|of| shard.live(&account(of)).len() == 2));
}

#[test]
fn events_cost_one_key_per_link_and_two_per_entry() {
    let written = |event_retention_ms| {
        let mut shard = shard();
        shard.event_retention_ms = event_retention_ms;
        (2..=4).for_each(|of| _ = shard.registered(of));
        let all: Vec<_> = (2..=4).map(|of| Pairing::new(&shard, of, 100 + of)).collect();
        let steps: [fn(&Pairing) -> &Invocation; 3] = [|it| &it.open, |it| &it.scan, |it| &it.approve];
        steps.map(|step| measure(&mut shard, all.iter().map(step).cloned().collect()).0.len())
    };
    let [open, scan, approve] = written(0);
    // Each account's sequence number, and the entry's batch with its timer.
    assert_eq!(written(1_000 * HOUR_MS), [open, scan, approve + 3 + 2]);
}

#[test]
fn ticket_from_before_the_upgrade_keeps_its_form() {
    let mut shard = shard();
    shard.is_compact = false;
    let pairing = Pairing::scanned(&mut shard);
    shard.is_compact = true;
    let receipt = pairing.finish(&mut shard);
    assert_eq!(shard.ticket(&pairing.ticket).replies, None);
    assert_eq!(shard.count(|key| matches!(key, Key::TicketReply(..) | Key::Outcome(..))), 4);
    assert!(shard.due(&Timer::TicketDeadline(pairing.ticket)).is_empty());
    assert_eq!(shard.entry(0, vec![pairing.approve])[0].1, receipt.log_index);
}

#[test]
fn retries_find_replies_in_the_ticket_and_beyond_it() {
    let mut shard = shard();
    let pairing = Pairing::scanned(&mut shard);
    let mut requests = vec![(pairing.open.clone(), shard.index - 1), (pairing.scan.clone(), shard.index)];
    let rescans = (50..54).map(|id| Invocation { request: request(id), ..pairing.scan.clone() });
    for invocation in rescans.chain([pairing.approve.clone()]) {
        shard.run(invocation.clone()).unwrap();
        requests.push((invocation, shard.index));
    }
    assert_eq!(shard.count(|key| matches!(key, Key::TicketReply(..))), requests.len() - TICKET_REPLIES_MAX);
    shard.sleep(RESULT_TTL_MS - 1);
    shard.tick(1);
    let linked = Ok(Outcome::Ticket(shard.ticket(&pairing.ticket).into()));
    for (invocation, log_index) in requests {
        let other = Invocation { command: Command::Deny { ticket: pairing.ticket }, ..invocation.clone() };
        let replies = [(linked.clone(), log_index), (Err(Rejection::RequestIdReused), log_index)];
        assert_eq!(shard.entry(0, vec![invocation, other]), replies);
    }
    shard.sleep(1);
    shard.tick(1);
    assert_eq!(shard.count(|key| matches!(key, Key::Ticket(_) | Key::TicketReply(..) | Key::Timer(..))), 0);
}

#[test]
fn no_reply_is_stored_about_an_absent_ticket() {
    let mut shard = shard();
    let pairing = Pairing::new(&shard, 1, 2);
    assert_eq!(shard.run(pairing.scan.clone()), Err(Rejection::TicketNotFound));
    assert_eq!(shard.count(|key| matches!(key, Key::TicketReply(..))), 0);
    shard.run(pairing.open).unwrap();
    assert_eq!(reply_name(&shard.run(pairing.scan)), "scanned");
}

#[test]
fn stored_rejection_outlasts_its_cause() {
    let mut shard = shard();
    let pairing = Pairing::new(&shard, 1, 2);
    shard.run(pairing.open).unwrap();
    assert_eq!(shard.run(pairing.approve.clone()), Err(Rejection::TicketNotReady));
    assert_eq!(shard.ticket(&pairing.ticket).version, 1);
    shard.run(pairing.scan).unwrap();
    assert_eq!(shard.run(pairing.approve), Err(Rejection::TicketNotReady));
}

#[test]
fn tick_expires_only_the_waiting_tickets_of_a_shared_deadline() {
    let mut shard = shard();
    let [open, scanned, linked] = [2, 3, 4].map(|n| Pairing::new(&shard, 1, n));
    shard.entry(0, [&open, &scanned, &linked].map(|pairing| pairing.open.clone()).to_vec());
    shard.entry(0, vec![scanned.scan.clone(), linked.scan.clone(), linked.approve.clone()]);
    for (ms, states) in [(QR_TICKET_TTL_MS - 1, ["open", "scanned", "linked"]), (1, ["expired", "expired", "linked"])] {
        shard.sleep(ms);
        shard.tick(1);
        assert_eq!([&open, &scanned, &linked].map(|pairing| state_name(&shard.ticket(&pairing.ticket).state)), states);
    }
    assert_eq!(shard.run(scanned.approve), Err(Rejection::TicketExpired));
}

#[test]
fn stale_deadline_spares_a_ticket_that_was_opened_again() {
    let mut shard = shard();
    let pairing = Pairing::new(&shard, 1, 2);
    shard.run(pairing.open.clone()).unwrap();
    shard.submit(Principal::Key(key(2)), Command::Cancel { ticket: pairing.ticket }).unwrap();
    shard.sleep(QR_TICKET_TTL_MS - 1);
    shard.tick(1);
    assert_eq!(reply_name(&shard.run(pairing.open)), "open");
    for (ms, state) in [(1, "open"), (QR_TICKET_TTL_MS - 1, "expired")] {
        shard.sleep(ms);
        shard.tick(1);
        assert_eq!(state_name(&shard.ticket(&pairing.ticket).state), state);
    }
}

#[test]
fn every_reader_of_the_outcome_finds_it_in_the_ticket() {
    let mut shard = shard();
    let pairing = Pairing::scanned(&mut shard);
    let receipt = pairing.finish(&mut shard);
    shard.by_operator(Command::Revoke { account: account(1), session: receipt.session }).unwrap();
    let linked = TicketOutcome::Linked(receipt.clone());
    for late in [pairing.link.clone(), pairing.cancel()] {
        assert_eq!(shard.by_cluster(late), Ok(Outcome::Decided(linked.clone())));
    }
    assert_eq!(shard.query(&Query::Outcome(account(1), pairing.ticket)), Answer::Outcome(Some(linked)));
    let Answer::Export(page) = shard.query(&Query::Export(None, None)) else { panic!("no export") };
    assert_eq!(page.bundles[0].linked, [(pairing.ticket, receipt)]);
    assert_eq!(page.bundles[0].check(), Ok(()));
    assert_eq!(shard.count(|key| matches!(key, Key::Outcome(..))), 0);
}

/// Recovers from a disaster that keeps the account but returns the ticket to `earlier`, as if the two had been in
/// different shards by then. Returns the pairing, scanned again under the new `auth_epoch`.
fn roll_back(shard: &mut Shard, earlier: Ticket) -> Pairing {
    shard.skip_checks();
    let recovered = recovered::account(shard.account(&account(1)), false);
    shard.memory.records.extend([
        (Key::Shard, Record::Shard(recovered::shard(shard.clock()))),
        (Key::Account(account(1)), Record::Account(recovered.into())),
        (Key::Ticket(earlier.id), Record::Ticket(earlier.into())),
    ]);
    shard.index = incarnation::with_incarnation(shard.index, 1);
    Pairing::scanned(shard)
}

#[test]
fn rolled_back_ticket_does_not_link_twice() {
    for has_ended in [false, true] {
        let mut shard = shard();
        let pairing = Pairing::scanned(&mut shard);
        let scanned = shard.ticket(&pairing.ticket);
        let session = pairing.finish(&mut shard).session;
        let (reason, change) = match has_ended {
            true => (Rejection::TicketAlreadyUsed, Command::Revoke { account: account(1), session }),
            false => (Rejection::DeviceKeyAlreadyLinked { session }, Command::Tick),
        };
        shard.by_operator(change).unwrap();
        let pairing = roll_back(&mut shard, scanned);
        let live = shard.live(&account(1));
        for late in [pairing.link.clone(), pairing.cancel()] {
            assert_eq!(shard.clone().by_cluster(late), refused(reason.clone()));
        }
        shard.run(pairing.approve).unwrap();
        assert_eq!(shard.ticket(&pairing.ticket).state, TicketState::Refused { account: account(1), reason });
        assert_eq!(shard.live(&account(1)), live);
    }
}

#[test]
fn large_account_is_not_read_whole_and_still_does_not_link_twice() {
    let mut shard = shard();
    let pairing = Pairing::scanned(&mut shard);
    let scanned = shard.ticket(&pairing.ticket);
    let session = pairing.finish(&mut shard).session;
    let mut other = ended(&shard.by_operator(Command::Revoke { account: account(1), session }));
    other.session.ticket = None;
    let other = Record::Tombstone(other);
    assert!(LOST_LINK_TOMBSTONES_MAX * other.size_estimate() > ACCOUNT_PAYLOAD_BYTES_MAX);
    let pairing = roll_back(&mut shard, scanned);
    // These sort before the tombstone of the ticket's session.
    for n in (0_u128..).take(LOST_LINK_TOMBSTONES_MAX) {
        shard.memory.records.insert(Key::Tombstone(account(1), SessionId(n.to_be_bytes())), other.clone());
    }
    // A cancellation names no device key, so its reply shows how far the tombstones were read.
    assert_eq!(shard.clone().by_cluster(pairing.cancel()), refused(Rejection::TicketAlreadyUsed));
    shard.has_revocation_rules = true;
    assert_eq!(shard.clone().by_cluster(pairing.cancel()), Ok(Outcome::Decided(TicketOutcome::Cancelled)));
    assert_eq!(shard.by_cluster(pairing.link), refused(Rejection::TicketAlreadyUsed));
}

#[test]
fn rolled_back_ticket_stays_cancelled() {
    let mut shard = shard();
    let pairing = Pairing::scanned(&mut shard);
    let scanned = shard.ticket(&pairing.ticket);
    shard.by_cluster(pairing.cancel()).unwrap();
    let pairing = roll_back(&mut shard, scanned);
    assert_eq!(reply_name(&shard.run(pairing.approve)), "cancelled");
    assert_eq!(shard.live(&account(1)).len(), 1);
}
