//! The event log: every committed membership change has its events, numbered in the account's order (I42).

use kindred_core::account::account_recovery::AccountRecoveryStep;
use kindred_core::account::event_log::{
    EventKind, EventPage, EventPosition, EventsFrom, SessionSummary, WebhookProgress, Webhooks,
};
use kindred_core::disaster_recovery::incarnation;
use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::handoff::{HandoffStep, Manifest};
use kindred_core::id::AccountRecoveryId;
use kindred_core::limits::{EVENT_BATCH_MAX, INCARNATION_NUMBERS, WEBHOOKS_KEPT};
use kindred_core::model::Actor;
use kindred_core::state::recovered;

use crate::support::*;

const RETENTION_MS: u64 = 72 * HOUR_MS;

fn recording() -> Shard {
    let mut shard = Shard::default();
    shard.event_retention_ms = RETENTION_MS;
    shard
}

/// A shard with `account(1)`, and the number of its events that have been checked.
struct Fixture {
    shard: Shard,
    id: AccountId,
    primary: Session,
    checked: usize,
}

impl Fixture {
    fn new() -> Self {
        let mut shard = recording();
        let (id, primary) = shard.registered(1);
        let mut fixture = Self { shard, id, primary: primary.clone(), checked: 0 };
        fixture.expect([(1, EventKind::AccountRegistered((&primary).into()))]);
        fixture
    }

    /// Checks the `set_version` and kind of the events since the last call, and that their numbers have no gap.
    #[track_caller]
    fn expect<const N: usize>(&mut self, expected: [(u64, EventKind); N]) {
        let all = logged_events(&self.shard.memory);
        assert!((1..).zip(&all).all(|(sequence, event)| (event.sequence, &event.account) == (sequence, &self.id)));
        let new = all.into_iter().skip(self.checked).map(|event| (event.set_version, event.kind));
        assert_eq!(new.collect::<Vec<_>>(), expected);
        self.checked += N;
    }

    fn by_primary(&mut self, command: Command) -> Reply {
        self.shard.submit(self.shard.principal(&self.id, &self.primary), command)
    }

    fn step(&self, step: AccountRecoveryStep) -> Command {
        Command::AccountRecovery { account: self.id.clone(), step }
    }

    fn try_start(&mut self) -> AccountRecoveryId {
        let device_key = key(7);
        let device = phone();
        let start =
            self.step(AccountRecoveryStep::Start { device_key, device, end_companions: true, wait_ms: HOUR_MS });
        self.shard.submit(Principal::Key(device_key), start).unwrap();
        self.shard.account(&self.id).account_recovery.unwrap().id
    }

    /// Starts a recovery, and checks its event.
    #[track_caller]
    fn start(&mut self, wait_ms: u64) -> AccountRecoveryId {
        let recovery = self.try_start();
        self.expect([(0, EventKind::RecoveryStarted { recovery, device: phone(), end_companions: true, wait_ms })]);
        recovery
    }

    fn current_primary(&self) -> SessionSummary {
        self.shard.account(&self.id).primary().unwrap().into()
    }
}

fn phone() -> Device {
    Device { platform: "ios".into(), app_version: "2".into(), display_name: b"new phone".to_vec() }
}

fn ops() -> Actor {
    Actor::Operator("ops".into())
}

fn linked(session: &Session, approver: &Session) -> EventKind {
    EventKind::SessionLinked { session: session.into(), approver: Some(approver.id) }
}

fn end(session: &Session, reason: EndReason, actor: Actor) -> EventKind {
    EventKind::SessionEnded { session: session.into(), reason, actor }
}

fn page(shard: &Shard, from: EventsFrom) -> EventPage {
    let Answer::Events(page) = shard.query(&Query::Events(from)) else { panic!("expected events") };
    page
}

fn numbers(shard: &Shard, from: EventsFrom) -> Vec<u64> {
    page(shard, from).batches.iter().map(|batch| batch.position.number).collect()
}

#[test]
fn membership_change_lists_its_ended_sessions_and_then_the_added_one() {
    let mut f = Fixture::new();
    let id = f.id.clone();
    let primary = f.primary.clone();
    let own = Actor::Session(f.primary.id);
    let [laptop, tablet] = [2, 3].map(|n| f.shard.linked(&id, &primary, n));
    f.expect([(2, linked(&laptop, &primary)), (3, linked(&tablet, &primary))]);
    f.shard.link(&id, &primary, 4, ApprovalKind::LinkReplacing(laptop.id)).unwrap();
    let desktop = f.shard.account(&id).sessions[2].to_session();
    f.expect([(4, end(&laptop, EndReason::ReplacedByLink, own.clone())), (4, linked(&desktop, &primary))]);
    f.shard.by_operator(Command::Revoke { account: id.clone(), session: tablet.id }).unwrap();
    f.expect([(5, end(&tablet, EndReason::CredentialCompromised, ops()))]);

    let account = id.clone();
    let ends = f.shard.live(&id);
    f.by_primary(Command::ReplacePrimary {
        account,
        device_key: key(5),
        device: phone(),
        keep_companions: false,
        ends,
    })
    .unwrap();
    let [first, second] = [&primary, &desktop].map(|it| (6, end(it, EndReason::PrimaryReplaced, own.clone())));
    f.expect([first, second, (6, EventKind::PrimaryReplaced(f.current_primary()))]);

    let replaced = f.shard.account(&id).sessions[0].to_session();
    let next = f.shard.reregistered(&id, 1);
    f.expect([
        (7, end(&replaced, EndReason::AccountDeleted, ops())),
        (7, EventKind::AccountDeleted(ops())),
        (8, EventKind::AccountRegistered((&next).into())),
    ]);
}

#[test]
fn refusals_retries_and_other_changes_have_no_events() {
    let mut f = Fixture::new();
    let id = f.id.clone();
    let ticket = ticket_id(2, 1);
    let linking = link(ticket, 2, approval(&f.shard.account(&id), &f.primary, &ticket, 2));
    let [session, _] = [(); 2].map(|()| receipt(&f.shard.by_cluster(linking.clone())).session);
    let laptop = f.shard.account(&id).sessions[1].to_session();
    f.by_primary(unlink(&id, f.primary.id)).unwrap_err();
    f.by_primary(Command::Pin { account: id.clone(), session, pinned: true }).unwrap();
    f.by_primary(Command::SetLimit { account: id.clone(), limit: 9 }).unwrap();
    for number in [1, 1, 2] {
        f.shard.run(invocation(request(number), operator(), unlink(&id, session))).unwrap();
    }
    f.by_primary(Command::UnlinkOthers { account: id, keep: f.primary.id, set_version: 3 }).unwrap();
    f.expect([(2, linked(&laptop, &f.primary)), (3, end(&laptop, EndReason::AdminRevoked, ops()))]);
}

#[test]
fn recovery_has_one_event_when_it_starts_and_one_when_it_is_cancelled() {
    let mut f = Fixture::new();
    let id = f.id.clone();
    let primary = f.primary.clone();
    let own = Actor::Session(f.primary.id);
    let recovery = f.start(HOUR_MS);
    assert_eq!(f.try_start(), recovery);
    f.by_primary(f.step(AccountRecoveryStep::Approve { recovery })).unwrap();
    (0..2).for_each(|_| _ = f.by_primary(f.step(AccountRecoveryStep::Cancel { recovery })).unwrap());
    f.expect([(0, EventKind::RecoveryCancelled { recovery, actor: own.clone() })]);

    let recovery = f.start(HOUR_MS);
    for locked in [true, false] {
        f.shard.by_operator(Command::Lock { account: id.clone(), locked }).unwrap();
    }
    f.expect([(0, EventKind::RecoveryCancelled { recovery, actor: ops() })]);

    let recovery = f.start(HOUR_MS);
    f.by_primary(f.shard.sign_out(&id, false)).unwrap();
    let cancelled = EventKind::RecoveryCancelled { recovery, actor: own.clone() };
    f.expect([(2, end(&primary, EndReason::SelfLogout, own)), (0, cancelled)]);

    f.start(0);
    let complete = f.step(AccountRecoveryStep::Complete { device_key: key(7), ends: Vec::new() });
    (0..2).for_each(|_| _ = f.shard.submit(Principal::Key(key(7)), complete.clone()).unwrap());
    assert_eq!(f.current_primary().device, phone());
    f.expect([(3, EventKind::PrimaryReplaced(f.current_primary()))]);
}

#[test]
fn account_without_sessions_is_deleted_with_one_event() {
    let mut f = Fixture::new();
    f.shard.by_operator(f.shard.sign_out(&f.id, true)).unwrap();
    f.shard.delete(&f.id);
    f.expect([(2, end(&f.primary, EndReason::AdminRevoked, ops())), (2, EventKind::AccountDeleted(ops()))]);
}

#[test]
fn typed_code_has_one_event_however_often_it_is_attached() {
    let mut f = Fixture::new();
    let requester = Requester { device: phone(), location: "Ghent".into() };
    for (account, n) in [(1, 1), (1, 1), (1, 2), (1, 1), (9, 3)].map(|(of, n)| (account(of), n)) {
        let ticket = ticket_id(2, n);
        let requester = requester.clone();
        let _ = f.shard.by_cluster(Command::AttachCode { account, ticket, requester, lookup: None });
    }
    f.expect([(); 2].map(|()| (0, EventKind::LinkRequested(requester.clone()))));
}

#[test]
fn typed_code_in_recovered_records_has_no_second_event() {
    let mut f = Fixture::new();
    let requester = Requester { device: phone(), location: "Ghent".into() };
    let attach = |n| Command::AttachCode {
        account: account(1),
        ticket: ticket_id(2, n),
        requester: requester.clone(),
        lookup: None,
    };
    // The reference model of `f.shard` sees only the records that these entries leave.
    let mut recovered = f.shard.clone();
    assert_eq!([1, 2].map(|n| recovered.by_cluster(attach(n))), [Ok(Outcome::Done), Ok(Outcome::Done)]);
    (f.shard.memory, f.shard.index) = (recovered.memory, recovered.index);
    assert_eq!([1, 2].map(|n| f.shard.by_cluster(attach(n))), [Ok(Outcome::Done), Ok(Outcome::Done)]);
    f.expect([(); 2].map(|()| (0, EventKind::LinkRequested(requester.clone()))));
}

#[test]
fn numbers_jump_past_those_that_a_disaster_recovery_lost() {
    let Fixture { mut shard, id, .. } = Fixture::new();
    shard.skip_checks();
    shard.index = incarnation::with_incarnation(shard.index, 1);
    let recovered = recovered::account(shard.account(&id), false);
    shard.memory.records.insert(Key::Shard, Record::Shard(recovered::shard(shard.clock())));
    shard.memory.records.insert(Key::Account(id.clone()), Record::Account(recovered.into()));
    let session = unknown_session(2);
    let platform = "web".to_owned();
    let lost =
        LostSession { account: id.clone(), session, device_key: key(2), key_generation: 1, platform, set_version: 2 };
    shard.by_cluster(Command::Repair(Repair::Readmit(Box::new(lost)))).unwrap();
    let session = shard.account(&id).session(&session).unwrap().into();
    shard.delete(&id);

    let events = logged_events(&shard.memory);
    assert_eq!(events[1].kind, EventKind::SessionLinked { session, approver: None });
    let later = |number| INCARNATION_NUMBERS + number;
    let sequences: Vec<_> = events.iter().map(|event| event.sequence).collect();
    assert_eq!(sequences, [1, later(1), later(2), later(3), later(4)]);
    let chain =
        page(&shard, EventsFrom::After(0)).batches.into_iter().map(|it| (it.previous.number, it.position.number));
    assert_eq!(chain.collect::<Vec<_>>(), [(0, 1), (1, later(1)), (later(1), later(2))]);
    let wall_ms = page(&shard, EventsFrom::After(1)).batches[0].position.wall_ms;
    for from in [EventsFrom::Since(wall_ms), EventsFrom::After(1), EventsFrom::After(9)] {
        assert_eq!(numbers(&shard, from), [later(1), later(2)], "{from:?}");
    }
}

#[test]
fn large_entry_is_written_and_read_in_chained_batches() {
    const ACCOUNTS: u8 = 90;
    let mut shard = recording();
    shard.skip_checks();
    for n in 0..ACCOUNTS {
        let (id, primary) = shard.registered(n);
        shard.linked(&id, &primary, 200);
    }
    let delete = |n| invocation(request(1), operator(), Command::Delete { account: account(n), set_version: 2 });
    shard.entry(0, (0..ACCOUNTS).map(delete).collect());

    let mut batches = Vec::new();
    let mut sizes = Vec::new();
    let mut previous = EventPosition::default();
    while let read @ [.., last] = &page(&shard, EventsFrom::After(previous.number)).batches[..] {
        sizes.push(read.iter().map(|batch| batch.events.len()).sum::<usize>());
        batches.extend_from_slice(read);
        previous = last.position;
    }
    assert_eq!(sizes, [180 + EVENT_BATCH_MAX, 270 - EVENT_BATCH_MAX]);
    assert!(batches.windows(2).all(|two| two[1].previous == two[0].position));
    assert_eq!((batches.len(), shard.clock().last_events), (182, Some(previous)));
    let deletions = batches[180..].iter().flat_map(|batch| &batch.events).map(|it| (it.account.clone(), it.sequence));
    assert!(deletions.eq((0..ACCOUNTS).flat_map(|n| [3, 4, 5].map(|sequence| (account(n), sequence)))));

    shard.sleep(RETENTION_MS);
    shard.tick(3);
    assert_eq!(shard.count(|key| matches!(key, Key::Events(_))), 0);
}

#[test]
fn batch_expires_after_the_retention_of_its_entry_and_the_numbers_go_on() {
    let Fixture { mut shard, id, primary, .. } = Fixture::new();
    shard.event_retention_ms = HOUR_MS;
    shard.linked(&id, &primary, 2);
    let last = shard.clock().last_events.unwrap();
    for (later_ms, kept) in [(HOUR_MS - 1, &[1, 2][..]), (1, &[1]), (RETENTION_MS - HOUR_MS - 1, &[1]), (1, &[])] {
        shard.sleep(later_ms);
        shard.tick(1);
        assert_eq!((&numbers(&shard, EventsFrom::After(0))[..], page(&shard, EventsFrom::After(0)).last), (kept, last));
    }
    shard.linked(&id, &primary, 3);
    let batch = page(&shard, EventsFrom::After(0)).batches.remove(0);
    assert_eq!((batch.previous, batch.position.number, batch.events[0].sequence), (last, 3, 3));
}

#[test]
fn read_by_time_begins_at_the_first_retained_batch_that_is_not_older() {
    let mut shard = recording();
    assert_eq!(page(&shard, EventsFrom::Since(0)), EventPage { last: EventPosition::default(), batches: Vec::new() });
    for n in 0..40 {
        shard.event_retention_ms = if n < 5 || n % 7 < 2 { 1 } else { RETENTION_MS };
        shard.registered(n);
        shard.skip_checks();
        // Each entry has a wall-clock time of its own.
        shard.tick(usize::from(n % 3));
    }
    let first_ms = page(&shard, EventsFrom::After(0)).batches[0].position.wall_ms;
    for retained in [40, 25] {
        let all = page(&shard, EventsFrom::After(0));
        assert_eq!(all.batches.len(), retained);
        for wall_ms in (first_ms - 1..all.last.wall_ms + 2).chain([0, u64::MAX]) {
            let expected = all.batches.iter().filter(|batch| batch.position.wall_ms >= wall_ms);
            assert!(page(&shard, EventsFrom::Since(wall_ms)).batches.iter().eq(expected), "{wall_ms}");
        }
        shard.sleep(1);
        shard.tick(1);
    }
    assert!(numbers(&shard, EventsFrom::After(u64::MAX)).is_empty());
}

/// Replicas of release 0.2.0 apply such entries too, and must arrive at the same state.
#[test]
fn entry_without_retention_writes_no_new_kind_of_record_and_the_rest_is_the_same() {
    let run = |event_retention_ms| {
        let mut shard = Shard::default();
        shard.event_retention_ms = event_retention_ms;
        let (id, primary) = shard.registered(1);
        let mut f = Fixture { shard, id: id.clone(), primary, checked: 0 };
        let companion = f.shard.linked(&id, &f.primary, 2).id;
        let manifest = Manifest { chunks: 1, ..Manifest::default() };
        let step = HandoffStep::Begin { manifest, timeouts: Default::default() };
        f.by_primary(Command::Handoff { account: id.clone(), companion, step }).unwrap();
        let ticket = ticket_id(3, 1);
        let requester = Requester::default();
        f.shard.by_cluster(Command::AttachCode { account: id, ticket, requester, lookup: None }).unwrap();
        let recovery = f.try_start();
        f.by_primary(f.step(AccountRecoveryStep::Cancel { recovery })).unwrap();
        let (deleted, _) = f.shard.registered(4);
        f.shard.delete(&deleted);
        f.shard
    };
    let without = run(0);
    let mut with = run(RETENTION_MS);
    let clock = Clock { last_events: None, ..with.clock() };
    with.memory.records.insert(Key::Shard, Record::Shard(clock));
    let count = with.memory.records.len();
    with.memory.records.retain(|key, _| match key {
        Key::Timer(_, timer) => !matches!(timer, Timer::EventsRemoval(_) | Timer::HandoffStall(..)),
        other => !matches!(other, Key::Events(_) | Key::EventSequence(_)),
    });
    assert_eq!(count - with.memory.records.len(), 2 * 7 + 2 + 1, "batches with their timers, accounts, and a handoff");
    assert_eq!(without.memory, with.memory);
}

fn save(shard: &mut Shard, name: &str, version: u64, saved_wall_ms: u64) -> Reply {
    let progress = WebhookProgress { version, saved_wall_ms, ..WebhookProgress::default() };
    shard.by_cluster(Command::SaveWebhook { name: name.into(), progress })
}

fn webhooks(shard: &Shard) -> Webhooks {
    let Answer::Webhooks(all) = shard.query(&Query::Webhooks) else { panic!("expected webhooks") };
    all
}

#[test]
fn webhook_progress_is_saved_only_under_the_next_version() {
    let mut shard = Shard::default();
    assert_eq!(save(&mut shard, "a", 2, 1), Err(Rejection::SetVersionConflict { current: 0 }));
    assert!(webhooks(&shard).is_empty());
    for (name, version) in [("a", 1), ("b", 1), ("a", 2)] {
        assert_eq!(save(&mut shard, name, version, 5), Ok(Outcome::Done));
    }
    for version in [0, 1, 2, 4] {
        assert_eq!(save(&mut shard, "a", version, 9), Err(Rejection::SetVersionConflict { current: 2 }));
    }
    let stored: Vec<_> = webhooks(&shard).into_values().map(|it| (it.version, it.saved_wall_ms)).collect();
    assert_eq!(stored, [(2, 5), (1, 5)]);
}

#[test]
fn endpoint_that_has_been_inactive_longest_makes_room_for_a_new_one() {
    let mut shard = Shard::default();
    for n in 0..WEBHOOKS_KEPT as u64 {
        save(&mut shard, &format!("e{n}"), 1, 10 + n).unwrap();
    }
    save(&mut shard, "e0", 2, 100).unwrap();
    assert_eq!(webhooks(&shard).len(), WEBHOOKS_KEPT);
    save(&mut shard, "new", 1, 1).unwrap();
    let all = webhooks(&shard);
    assert_eq!(
        (all.len(), ["e0", "e1", "new"].map(|name| all.contains_key(name))),
        (WEBHOOKS_KEPT, [true, false, true])
    );
}
