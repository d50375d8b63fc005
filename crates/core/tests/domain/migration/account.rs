//! Account migration: at most one region serves the account, even if steps are delayed, repeated or lost.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::support::*;
use kindred_core::account::suspension::SignedUnlink;
use kindred_core::id::Digest;
use kindred_core::limits::{ACCOUNT_PAYLOAD_RECORDS_MAX, MOVE_TAKEOVER_MS};
use kindred_core::migration::account::{MoveStep, StepTarget, pending_steps, resolve_staged};
use kindred_core::model::{DirectoryEntry, DirectoryState, ForwardingRecord, Redirect};
use kindred_core::outcome::{Effect, IdempotencyRecord};
use kindred_core::state::AccountPayload;
use kindred_core::state_machine::command::Decision;
use kindred_core::state_machine::query::{answer, is_aborted};
use proptest::prelude::*;

/// Index of the directory shard. Shards 0 to 2 are the regions.
const DIRECTORY: usize = 3;
const OLD: usize = 0;
const NEW: usize = 1;

const MOVING: Rejection = Rejection::AccountElsewhere(Redirect::Moving);

struct World {
    shards: [(Memory, u64); 4],
    /// Every step sent, with its target shard, for redelivery.
    sent: Vec<(usize, MoveStep)>,
    counter: u64,
    event_retention_ms: u64,
    ann: AccountId,
}

impl World {
    fn new() -> Self {
        Self::with_event_retention(0)
    }

    fn with_event_retention(event_retention_ms: u64) -> Self {
        let (shards, sent) = Default::default();
        let mut world = Self { shards, sent, counter: 1 << 40, event_retention_ms, ann: account(1) };
        let ann = world.ann.clone();
        let home = RegionIndex(0);
        world.by_cluster(DIRECTORY, Command::Claim { account: ann.clone(), claim: claim(1), home }).unwrap();
        world.submit(OLD, Principal::Key(key(1)), register(&ann, key(1))).unwrap();
        world
    }

    fn entry(&mut self, at: usize, elapsed_ms: u64, invocation: Invocation) -> Reply {
        let (memory, index) = &mut self.shards[at];
        *index += 1;
        let mut entropy = [u8::try_from(at).unwrap(); 32];
        entropy[..8].copy_from_slice(&index.to_be_bytes());
        let entry = Entry {
            elapsed_ms,
            wall_ms: *index,
            entropy,
            assigns_status_indexes: true,
            is_compact: crate::is_compact(),
            event_retention_ms: self.event_retention_ms,
            commands: vec![invocation],
            has_revocation_rules: false,
            has_removal_rules: false,
            steady_wall_ms: 0,
            has_lock_events: false,
        };
        let applied = apply(memory, &entry, *index, region(at)).unwrap();
        assert_eq!(applied, apply(memory, &entry, *index, region(at)).unwrap(), "I14");
        memory.write(&applied.changes);
        applied.replies.into_iter().next().unwrap().0
    }

    fn submit(&mut self, at: usize, by: Principal, command: Command) -> Reply {
        self.counter += 1;
        self.entry(at, 1, invocation(request(self.counter), by, command))
    }

    fn by_cluster(&mut self, at: usize, command: Command) -> Reply {
        self.submit(at, Principal::Cluster, command)
    }

    /// This shard's answer to a query for ann.
    fn query(&self, at: usize) -> Answer {
        answer(&self.shards[at].0, &TICKET_KEYS, 0, &Query::Account(self.ann.clone())).unwrap()
    }

    fn served(&self, at: usize) -> Option<Account> {
        match self.query(at) {
            Answer::Account(Some(account)) => Some(Arc::unwrap_or_clone(account)),
            _ => None,
        }
    }

    /// The stored account, whether or not the shard serves it.
    fn stored(&self, at: usize) -> Option<Account> {
        match self.shards[at].0.get(&Key::Account(self.ann.clone())).unwrap() {
            Some(Record::Account(account)) => Some(account.as_ref().clone()),
            _ => None,
        }
    }

    fn directory_entry(&self) -> DirectoryEntry {
        match self.shards[DIRECTORY].0.get(&Key::Directory(self.ann.clone())).unwrap() {
            Some(Record::Directory(entry)) => entry,
            other => panic!("{other:?}"),
        }
    }

    fn move_to(&mut self, at: usize, to: usize) -> Reply {
        let to = region(to);
        self.submit(at, operator(), Command::MoveHome { account: self.ann.clone(), to })
    }

    fn send(&mut self, to: usize, step: MoveStep) -> Reply {
        self.sent.push((to, step.clone()));
        self.by_cluster(to, Command::Move(step))
    }

    /// Runs up to `most` pending steps, as this shard's leader would.
    fn drive(&mut self, at: usize, most: usize) {
        let Some(outbound) = self.stored(at).and_then(|account| account.migration.outbound) else { return };
        let left = pending_steps(&self.shards[at].0, region(at), &self.ann, outbound.home_epoch).unwrap();
        for (target, step) in left.into_iter().take(most) {
            let to = match target {
                StepTarget::Source => at,
                StepTarget::Directory => DIRECTORY,
                StepTarget::Home(home) => usize::from(home.0),
            };
            let is_done = match self.send(to, step) {
                Ok(Outcome::Claimed(entry)) => entry.home != region(at),
                result => result.is_ok(),
            };
            if !is_done {
                return;
            }
        }
    }

    /// Resolves a staged payload from the directory entry, as the destination's leader would.
    fn take_over(&mut self, at: usize) {
        let Some(Record::StagedPayload(payload)) =
            self.shards[at].0.get(&Key::StagedPayload(self.ann.clone())).unwrap()
        else {
            return;
        };
        if let Some(step) = resolve_staged(&self.ann, payload.home_epoch, region(at), &self.directory_entry()) {
            self.send(at, step).unwrap();
        }
    }

    /// Runs the remaining steps, which take two rounds.
    fn finish(&mut self, at: usize) {
        (0..2).for_each(|_| self.drive(at, usize::MAX));
    }

    fn migrate(&mut self, from: usize, to: usize) {
        self.move_to(from, to).unwrap();
        self.finish(from);
        assert_eq!(self.stored(from), None);
    }

    fn primary(&self, at: usize) -> (Account, Session) {
        let account = self.stored(at).unwrap();
        let primary = account.sessions[0].clone();
        (account, primary.to_session())
    }

    /// A Link for the device with `key(n)`, approved by the primary against the state in shard `at`.
    fn link_command(&mut self, at: usize, n: u8) -> Command {
        let (account, primary) = self.primary(at);
        self.counter += 1;
        let ticket = ticket_id(n, self.counter);
        link(ticket, n, approval(&account, &primary, &ticket, n))
    }

    fn linked(&mut self, at: usize, n: u8) -> SessionId {
        let link = self.link_command(at, n);
        receipt(&self.by_cluster(at, link)).session
    }

    /// Deletes ann and registers her id again, before the directory shard has learned of the deletion.
    fn reregister(&mut self, at: usize) {
        let ann = self.ann.clone();
        let set_version = self.stored(at).unwrap().set_version;
        self.submit(at, operator(), Command::Delete { account: ann.clone(), set_version }).unwrap();
        let claim = ClaimId::after_deletion(set_version + 1);
        let home = region(at);
        let device = Device::default();
        self.by_cluster(DIRECTORY, Command::Claim { account: ann.clone(), claim, home }).unwrap();
        let register =
            Command::Register { account: ann, claim, home, device_key: key(9), device, login: Default::default() };
        self.submit(at, Principal::Key(key(9)), register).unwrap();
    }

    /// Delivers every step again, and checks that only `home` serves ann, and that nothing has changed there.
    #[track_caller]
    fn assert_late_steps_change_nothing(&mut self, home: usize) {
        let before = (self.served(home), self.directory_entry());
        for (to, step) in self.sent.clone() {
            let _ = self.by_cluster(to, Command::Move(step));
            (0..DIRECTORY).for_each(|at| self.take_over(at));
        }
        assert_eq!((self.served(home), self.directory_entry()), before);
        for at in 0..DIRECTORY {
            assert_eq!(self.stored(at).is_some(), at == home, "region {at}");
            assert_eq!(self.shards[at].0.get(&Key::StagedPayload(self.ann.clone())).unwrap(), None);
        }
    }

    fn unlink(&self, at: usize, session: SessionId) -> (Principal, Command) {
        let (account, primary) = self.primary(at);
        (session_principal(&account, &primary), unlink(&self.ann, session))
    }
}

fn region(at: usize) -> RegionIndex {
    RegionIndex(u16::try_from(at).unwrap())
}

fn redirect_to(home: usize, home_epoch: u64) -> Redirect {
    Redirect::Moved(ForwardingRecord { home: region(home), home_epoch })
}

#[test]
fn every_account_record_migrates() {
    let mut world = World::new();
    let first = world.linked(OLD, 2);
    world.linked(OLD, 3);
    let (by, unlink) = world.unlink(OLD, first);
    world.submit(OLD, by, unlink).unwrap();
    let ticket = ticket_id(4, 9);
    let ann = world.ann.clone();
    let cancelled = Command::DecideTicket { account: ann.clone(), ticket, decision: Decision::Cancelled };
    world.by_cluster(OLD, cancelled).unwrap();
    let code = Command::AttachCode { account: ann.clone(), ticket, requester: Default::default(), lookup: None };
    world.by_cluster(OLD, code).unwrap();
    world.submit(OLD, operator(), Command::SetLimit { account: ann.clone(), limit: 7 }).unwrap();
    assert_eq!(world.stored(OLD).unwrap().audit_trail.len(), 1);
    // Add a session of which only a stub and a key hash remain.
    let stub =
        Stub { session: SessionId([7; 16]), seq: 9, reason: EndReason::SelfLogout, log_index: 3, status_index: 0 };
    let old = [
        (Key::KeyIndex(ann.clone(), Digest([8; 32])), Some(Record::KeyIndex(stub.session))),
        (Key::Stub(ann.clone(), stub.session), Some(Record::Stub(stub))),
    ];
    world.shards[OLD].0.write(&old);

    let before = world.shards[OLD].0.account_records(&ann, usize::MAX).unwrap();
    let kinds: BTreeSet<_> =
        before.iter().map(|(key, _)| format!("{key:?}").split('(').next().unwrap().to_owned()).collect();
    let all = ["Account", "AccountReply", "Change", "Codes", "KeyIndex", "Outcome", "Stub", "Tombstone"];
    assert!(kinds.iter().eq(all), "{kinds:?}");
    // Align the clocks, so that the records can be compared directly.
    let clock = world.shards[OLD].0.records[&Key::Shard].clone();
    world.move_to(OLD, NEW).unwrap();
    world.shards[NEW].0.records.insert(Key::Shard, clock);
    world.finish(OLD);

    assert_eq!(world.shards[OLD].0.account_records(&ann, usize::MAX).unwrap(), []);
    let after = world.shards[NEW].0.account_records(&ann, usize::MAX).unwrap();
    let plain = |all: Vec<(Key, Record)>| -> Vec<(Key, Record)> {
        let is_kept = |(key, record): &(Key, Record)| {
            // Ignore the reply to MoveHome itself.
            !matches!(
                (key, record),
                (Key::AccountReply(..), Record::Reply(IdempotencyRecord { reply: Ok(Outcome::Done), .. }))
            )
        };
        let mut all: Vec<_> = all.into_iter().filter(is_kept).collect();
        for (_, record) in &mut all {
            match record {
                Record::Account(account) => {
                    let account = Arc::make_mut(account);
                    (account.home, account.home_epoch, account.record_version) = (RegionIndex(0), 0, 0);
                    account.migration = Default::default();
                    account.sessions.iter_mut().for_each(|session| session.status_index = 0);
                }
                // A few milliseconds pass between writing and copying.
                Record::Codes(codes) => codes.until_ms = 0,
                _ => {}
            }
        }
        all
    };
    let before = plain(before);
    let after = plain(after);
    assert_eq!(before.len(), after.len());
    for ((key, was), (other, is)) in before.iter().zip(&after) {
        assert_eq!((key, without_times(was)), (other, without_times(is)));
    }
    let last_move = world.stored(NEW).unwrap().migration.last_move.unwrap();
    assert_eq!((last_move.from, last_move.operator.as_str()), (RegionIndex(0), "ops"));
}

/// The record's `Debug` text without timestamps, which shift slightly.
fn without_times(record: &Record) -> String {
    let text = format!("{record:?}");
    let words = text.split(' ').collect::<Vec<_>>();
    let is_time = |at: usize| at > 0 && words[at - 1].ends_with("_ms:");
    words.iter().enumerate().filter(|(at, _)| !is_time(*at)).map(|(_, word)| *word).collect::<Vec<_>>().join(" ")
}

#[test]
fn reads_stop_only_between_fence_and_activate() {
    let mut world = World::new();
    let companion = world.linked(OLD, 2);
    world.move_to(OLD, NEW).unwrap();
    let (by, unlink) = world.unlink(OLD, companion);
    let mut result = Vec::new();
    for steps in [0, 1, 2, 1, 2, 3] {
        world.drive(OLD, steps);
        let change = world.submit(OLD, by.clone(), unlink.clone());
        assert!(matches!(change, Err(Rejection::AccountElsewhere(_))), "{change:?}");
        result.push((world.served(OLD).is_some(), world.served(NEW).is_some()));
    }
    // After MoveHome, Stage, Fence, Commit, Activate and Release.
    assert_eq!(result, [(true, false), (true, false), (false, false), (false, false), (false, true), (false, true)]);
    assert_eq!(world.query(OLD), Answer::Redirect(redirect_to(NEW, 2)));
    assert_eq!(world.directory_entry().state, DirectoryState::Home { home_epoch: 2 });
    // The redirect was not stored, so the request succeeds at the destination.
    let (principal, _) = world.unlink(NEW, companion);
    assert_eq!(principal, by, "auth_epoch is unchanged, so earlier proofs stay valid");
    assert!(matches!(world.submit(NEW, by, unlink), Ok(Outcome::Ended(_))));
}

#[test]
fn links_stay_exactly_once_across_migration() {
    let mut world = World::new();
    let before = world.link_command(OLD, 2);
    let linked = world.by_cluster(OLD, before.clone());
    let in_flight = world.link_command(OLD, 3);
    world.move_to(OLD, NEW).unwrap();
    assert_eq!(world.by_cluster(OLD, in_flight.clone()), Err(MOVING));
    world.finish(OLD);
    assert_eq!(world.by_cluster(OLD, in_flight.clone()), Err(Rejection::AccountElsewhere(redirect_to(NEW, 2))));
    let completed = world.by_cluster(NEW, in_flight.clone());
    assert_eq!(receipt(&completed).version_before, receipt(&linked).version_after);
    assert_eq!(world.by_cluster(NEW, in_flight), completed);
    assert_eq!(world.by_cluster(NEW, before), linked);
    assert_eq!(world.served(NEW).unwrap().sessions.len(), 3);
}

#[test]
fn stored_reply_survives_migration() {
    let mut world = World::new();
    let first = world.linked(OLD, 2);
    let second = world.linked(OLD, 3);
    let (by, _) = world.unlink(OLD, first);
    let keep = world.primary(OLD).1.id;
    let others = Command::UnlinkOthers { account: world.ann.clone(), keep, set_version: 3 };
    let original = invocation(RequestId([5; 16]), by, others);
    let result = world.entry(OLD, 1, original.clone());
    assert!(matches!(&result, Ok(Outcome::EndedOthers { tombstones, .. }) if tombstones.len() == 2), "{result:?}");
    world.migrate(OLD, NEW);
    let after = world.linked(NEW, 4);
    let again = world.entry(NEW, 1, original);
    let ids = |reply: &Reply| match reply {
        Ok(Outcome::EndedOthers { tombstones, .. }) => tombstones.iter().map(|t| t.session.id).collect::<Vec<_>>(),
        other => panic!("{other:?}"),
    };
    assert_eq!((ids(&again), ids(&result)), (vec![first, second], vec![first, second]));
    assert!(
        world.served(NEW).unwrap().sessions.iter().any(|session| session.id == after),
        "the request must not run again"
    );
}

#[test]
fn aborted_payload_cannot_replace_a_newer_one() {
    let mut world = World::new();
    world.move_to(OLD, NEW).unwrap();
    world.drive(OLD, 1);
    let late = world.sent[0].clone();
    world.send(OLD, MoveStep::Abort { account: world.ann.clone(), home_epoch: 2 }).unwrap();
    let companion = world.linked(OLD, 2);
    // The second attempt stages newer state; then the first attempt's payload is redelivered.
    world.move_to(OLD, NEW).unwrap();
    world.drive(OLD, 2);
    world.by_cluster(late.0, Command::Move(late.1)).unwrap();
    world.drive(OLD, usize::MAX);
    assert_eq!(world.served(NEW).unwrap().sessions[1].id, companion);
    assert_eq!(world.directory_entry().state, DirectoryState::Home { home_epoch: 3 });
}

#[test]
fn migration_can_be_aborted_only_before_fence() {
    let mut world = World::new();
    world.move_to(OLD, NEW).unwrap();
    assert_eq!(world.move_to(OLD, NEW), Ok(Outcome::Done), "a repeat succeeds");
    assert_eq!(world.move_to(OLD, 2), Err(MOVING), "one migration at a time");
    world.move_to(OLD, OLD).unwrap();
    world.linked(OLD, 2);
    world.move_to(OLD, NEW).unwrap();
    world.drive(OLD, 2);
    assert_eq!(world.move_to(OLD, OLD), Err(MOVING));
    world.send(OLD, MoveStep::Abort { account: world.ann.clone(), home_epoch: 3 }).unwrap();
    assert_eq!(world.served(OLD), None, "Abort has no effect after Fence");
}

#[test]
fn destination_completes_when_source_is_unreachable() {
    let mut world = World::new();
    world.move_to(OLD, NEW).unwrap();
    world.drive(OLD, 2);
    world.take_over(NEW);
    assert_eq!(world.query(NEW), Answer::Redirect(Redirect::Moving), "the directory shard has not committed yet");
    world.drive(OLD, 1);
    // The source is unreachable from here on.
    let due: Vec<_> =
        world.shards[NEW].0.outbox(0, 10).unwrap().into_iter().map(|item| (item.due_ms, item.effect)).collect();
    let reminder = Effect::MoveHome { account: world.ann.clone(), home_epoch: 2 };
    assert!(matches!(&due[..], [(due_ms, effect)] if *due_ms >= MOVE_TAKEOVER_MS && *effect == reminder), "{due:?}");
    world.take_over(NEW);
    assert!(world.served(NEW).is_some());
}

#[test]
fn payload_is_kept_while_source_may_be_fenced() {
    let mut world = World::new();
    world.move_to(OLD, NEW).unwrap();
    world.drive(OLD, 1);
    assert!(!is_aborted(&world.query(OLD), 2), "the source may still fence");
    world.move_to(OLD, OLD).unwrap();
    assert!(is_aborted(&world.query(OLD), 2));
    world.move_to(OLD, NEW).unwrap();
    assert!(is_aborted(&world.query(OLD), 2) && !is_aborted(&world.query(OLD), 3), "attempts are independent");
    world.drive(OLD, 2);
    assert!(!is_aborted(&world.query(OLD), 3), "after Fence only the directory shard decides");
    assert_eq!(resolve_staged(&world.ann, 3, RegionIndex(1), &world.directory_entry()), None);
}

#[test]
fn register_retry_after_migration_gets_same_reply() {
    let mut world = World::new();
    let ann = world.ann.clone();
    let device = Device::default();
    // Register was the second request. A retry carries the new home region, read from the directory shard.
    let original = request((1 << 40) + 2);
    let home = RegionIndex(1);
    let register = Command::Register {
        account: ann,
        claim: claim(1),
        home,
        device_key: key(1),
        device,
        login: Default::default(),
    };
    let primary = world.primary(OLD).1.id;
    world.migrate(OLD, NEW);
    let again = world.entry(NEW, 1, invocation(original, Principal::Key(key(1)), register));
    assert!(matches!(again, Ok(Outcome::Registered { session, .. }) if session == primary), "{again:?}");
}

#[test]
fn former_home_status_list_is_updated() {
    let mut world = World::new();
    let first = world.linked(OLD, 2);
    let second = world.linked(OLD, 3);
    let sessions = world.stored(OLD).unwrap().sessions;
    let target = sessions.iter().find(|session| session.id == first).unwrap().status_index;
    assert_ne!(target, 0);
    world.migrate(OLD, NEW);
    let ended = |world: &World| -> Vec<(RegionIndex, Vec<u64>)> {
        let items = world.shards[NEW].0.outbox(0, 100).unwrap().into_iter();
        let result = items.filter_map(|item| match item.effect {
            Effect::RevokeStatusIndexes { home, status_indexes: indexes, .. } => Some((home, indexes)),
            _ => None,
        });
        result.collect()
    };
    let (by, unlink) = world.unlink(NEW, first);
    world.submit(NEW, by, unlink).unwrap();
    assert_eq!(ended(&world), [(RegionIndex(0), vec![target])]);

    let step = MoveStep::RevokeStatusIndexes { account: world.ann.clone(), status_indexes: vec![target] };
    world.send(OLD, step).unwrap();
    let Answer::Revoked { entries, .. } = answer(&world.shards[OLD].0, &TICKET_KEYS, 0, &Query::Revoked(0)).unwrap()
    else {
        panic!("no revocations")
    };
    let (_, last) = entries.last().unwrap();
    assert!(last.sessions.is_empty());
    assert_eq!(last.status_indexes, [target]);

    // Once the old region's tokens have expired, its status list is no longer updated.
    let mut account = world.stored(NEW).unwrap();
    account.migration.former_indexes.iter_mut().for_each(|former| former.until_ms = 0);
    world.shards[NEW].0.write(&[(Key::Account(world.ann.clone()), Some(Record::Account(account.into())))]);
    let (by, unlink) = world.unlink(NEW, second);
    world.submit(NEW, by, unlink).unwrap();
    assert_eq!(ended(&world).len(), 1);
}

#[test]
fn suspensions_do_not_migrate_with_the_account() {
    let mut world = World::new();
    let companion = world.linked(OLD, 2);
    let suspend = |world: &mut World, at: usize, known: (Account, Session)| {
        let (account, primary) = known;
        let signer = primary.id;
        let request = request(900);
        let auth_epoch = account.auth_epoch;
        let unlink = SignedUnlink { signer, request, auth_epoch, nonce: vec![1], signature: Signature([0; 64]) };
        let key = primary.device_key;
        let suspend = Command::Suspend { account: account.id.clone(), session: companion, key, unlink };
        world.submit(at, session_principal(&account, &primary), suspend)
    };
    let suspensions = |world: &World, at: usize| {
        let query = Query::Suspensions(world.ann.clone());
        match answer(&world.shards[at].0, &TICKET_KEYS, 0, &query).unwrap() {
            Answer::Suspensions(all) => all.len(),
            other => panic!("{other:?}"),
        }
    };
    let known = world.primary(OLD);
    // The destination stores a suspension while the payload is staged.
    world.move_to(OLD, NEW).unwrap();
    world.drive(OLD, 1);
    let suspended = suspend(&mut world, NEW, known);
    assert!(matches!(suspended, Ok(Outcome::Suspended { .. })), "{suspended:?}");
    world.finish(OLD);
    assert_eq!((world.served(NEW).unwrap().sessions.len(), suspensions(&world, NEW)), (2, 1), "no session has ended");
    // The former home region can store a suspension; the current one cannot.
    let known = world.primary(NEW);
    let suspended = suspend(&mut world, OLD, known.clone());
    assert!(matches!(suspended, Ok(Outcome::Suspended { .. })), "{suspended:?}");
    assert_eq!(suspensions(&world, OLD), 1);
    assert_eq!(suspend(&mut world, NEW, known), Err(Rejection::InvalidRequest("home")));
}

#[test]
fn migration_preserves_remaining_quarantine() {
    let mut world = World::new();
    let companion = world.linked(OLD, 2);
    let sleep = |world: &mut World, at: usize, hours: u64| {
        for _ in 0..hours * HOUR_MS / 5_000 {
            let _ = world.entry(at, 5_000, invocation(request(0), Principal::Cluster, Command::Tick));
        }
    };
    sleep(&mut world, OLD, 20);
    sleep(&mut world, NEW, 2);
    world.migrate(OLD, NEW);
    let Some(Record::Shard(clock)) = world.shards[NEW].0.get(&Key::Shard).unwrap() else { panic!("no shard record") };
    let quarantined = world.stored(NEW).unwrap().sessions.into_iter().find(|session| session.id == companion).unwrap();
    let left_ms = quarantined.quarantine_until_ms - clock.time_ms;
    assert!((4 * HOUR_MS - 60_000..=4 * HOUR_MS).contains(&left_ms), "{left_ms}");
    assert_eq!(quarantined.linked_at_ms, 0, "clamped to the destination's time 0");
}

#[test]
fn oversized_account_cannot_migrate_before_version_5() {
    let mut world = World::new();
    let ann = world.ann.clone();
    let stubs = (0..ACCOUNT_PAYLOAD_RECORDS_MAX as u64).map(|n| {
        let mut session = SessionId([0xEE; 16]);
        session.0[..8].copy_from_slice(&n.to_be_bytes());
        let stub = Stub { session, seq: n + 2, reason: EndReason::SelfLogout, log_index: 1, status_index: 0 };
        (Key::Stub(ann.clone(), session), Some(Record::Stub(stub)))
    });
    world.shards[OLD].0.write(&stubs.collect::<Vec<_>>());
    assert_eq!(world.move_to(OLD, NEW), Err(Rejection::InvalidRequest("size")));
    assert!(world.stored(OLD).unwrap().migration.outbound.is_none());
}

#[derive(Default)]
struct Expected {
    set_version: u64,
    live: BTreeSet<SessionId>,
    ended: BTreeSet<SessionId>,
}

impl Expected {
    fn update(&mut self, account: &Account) {
        let live: BTreeSet<_> = account.sessions.iter().map(|session| session.id).collect();
        self.ended.extend(self.live.difference(&live));
        (self.set_version, self.live) = (account.set_version, live);
    }

    /// At most one shard serves ann, and its state is current. No former owner reports the account as missing.
    fn check(&self, world: &World, owners: &BTreeSet<usize>) {
        let answering: Vec<_> = (0..DIRECTORY).filter(|at| world.served(*at).is_some()).collect();
        assert!(answering.len() <= 1, "served by several shards: {answering:?}");
        for at in answering {
            let account = world.served(at).unwrap();
            let live: BTreeSet<_> = account.sessions.iter().map(|session| session.id).collect();
            assert_eq!((account.set_version, &live), (self.set_version, &self.live), "at {at}");
            let memory = &world.shards[at].0;
            let gone =
                |session: &&SessionId| memory.get(&Key::Tombstone(world.ann.clone(), **session)).unwrap().is_none();
            assert_eq!(self.ended.iter().find(gone), None, "shard {at} lacks a tombstone");
        }
        for at in owners {
            assert_ne!(world.query(*at), Answer::Account(None), "former owner {at} must redirect");
        }
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(300))]

    /// Leaders stop at random steps, steps are redelivered at random times, and requests go to random shards.
    #[test]
    fn account_has_one_owner_under_any_delivery_order(choices in prop::collection::vec(any::<u32>(), 1..160)) {
        let mut world = World::new();
        let mut expected = Expected::default();
        let mut owners = BTreeSet::from([OLD]);
        let mut n = 1;
        expected.update(&world.served(OLD).unwrap());
        for choice in choices {
            let what = choice % 16;
            let at = (choice / 16 % 3) as usize;
            let other = (choice / 64) as usize;
            match what {
                0..=3 => {
                    // The client builds its request from the latest state.
                    let holder = (0..DIRECTORY).find(|at| world.stored(*at).is_some());
                    if let (Some(holder), true) = (holder, n < 200) {
                        n += 1;
                        let known = world.stored(holder).unwrap();
                        let companion = known.sessions.get(1 + other % 4).map(|session| session.id);
                        let (by, command) = match companion {
                            Some(session) => world.unlink(holder, session),
                            None => (Principal::Cluster, world.link_command(holder, n)),
                        };
                        let result = world.submit(at, by, command);
                        if let Ok(Outcome::Ended(_) | Outcome::Decided(TicketOutcome::Linked(_))) = result
                            && let Some(account) = world.stored(at)
                            && account.set_version > expected.set_version
                        {
                            expected.update(&account);
                        }
                    }
                }
                4 | 5 => drop(world.move_to(at, other % 3)),
                6..=9 => world.drive(at, 1 + other % 3),
                10..=12 if !world.sent.is_empty() => {
                    let (to, step) = world.sent[other % world.sent.len()].clone();
                    let _ = world.by_cluster(to, Command::Move(step));
                }
                13 => world.take_over(at),
                _ => {
                    if let Some(outbound) = world.stored(at).and_then(|account| account.migration.outbound) {
                        let account = world.ann.clone();
                        world.send(at, MoveStep::Abort { account, home_epoch: outbound.home_epoch }).unwrap();
                    }
                }
            }
            owners.extend((0..DIRECTORY).filter(|at| world.stored(*at).is_some()));
            expected.check(&world, &owners);
        }
        // Once all steps can complete, exactly one region has the account.
        for _ in 0..4 {
            for at in 0..DIRECTORY {
                world.drive(at, usize::MAX);
                world.take_over(at);
            }
        }
        expected.check(&world, &owners);
        let homes: Vec<_> = (0..DIRECTORY).filter(|at| world.stored(*at).is_some()).collect();
        prop_assert_eq!(homes, [usize::from(world.directory_entry().home.0)]);
        prop_assert!(world.served(usize::from(world.directory_entry().home.0)).is_some());
    }
}

#[test]
fn events_stay_in_their_shard_and_the_sequence_migrates() {
    let mut world = World::with_event_retention(HOUR_MS);
    world.linked(OLD, 2);
    world.migrate(OLD, NEW);
    assert_eq!(world.shards[OLD].0.get(&Key::EventSequence(world.ann.clone())).unwrap(), None);
    world.linked(NEW, 3);
    world.migrate(NEW, OLD);
    world.linked(OLD, 4);
    let sequences = |at: usize| Vec::from_iter(logged_events(&world.shards[at].0).iter().map(|event| event.sequence));
    assert_eq!([OLD, NEW].map(sequences), [vec![1, 2, 4], vec![3]]);
}

#[test]
fn lifetimes_continue_in_a_younger_shard() {
    let mut world = World::new();
    for (n, lifetime_ms) in [(2, 1_000), (3, 8_000)] {
        let link = with_lifetime(world.link_command(OLD, n), lifetime_ms);
        world.by_cluster(OLD, link).unwrap();
    }
    let sessions_after = |world: &mut World, at, elapsed_ms| {
        world.entry(at, elapsed_ms, invocation(request(1), Principal::Cluster, Command::Tick)).unwrap();
        world.stored(at).unwrap().sessions.len()
    };
    world.move_to(OLD, NEW).unwrap();
    assert_eq!(sessions_after(&mut world, OLD, 5_000), 3, "the account is read-only");
    world.finish(OLD);
    assert_eq!([1, 2_900, 200].map(|elapsed_ms| sessions_after(&mut world, NEW, elapsed_ms)), [2, 2, 1]);
}

#[test]
fn migrated_account_still_awaits_a_primary() {
    let mut world = World::new();
    let sign_out = Command::SignOutPrimary {
        account: world.ann.clone(),
        end_companions: false,
        set_version: 1,
        keeps_wait: false,
    };
    world.submit(OLD, operator(), sign_out).unwrap();
    world.migrate(OLD, NEW);
    assert!(world.served(NEW).unwrap().awaits_primary);
}

#[test]
fn steps_of_a_deleted_account_do_not_move_a_later_one_which_can_go_to_a_former_home() {
    let mut world = World::new();
    let old_laptop = world.linked(OLD, 2);
    world.migrate(OLD, NEW);
    world.migrate(NEW, OLD);
    // An aborted attempt leaves a staged copy in the third region.
    world.move_to(OLD, 2).unwrap();
    world.drive(OLD, 1);
    world.move_to(OLD, OLD).unwrap();
    world.reregister(OLD);
    world.assert_late_steps_change_nothing(OLD);

    let primary = world.primary(OLD).1.id;
    for (from, to) in [(OLD, NEW), (NEW, 2)] {
        world.migrate(from, to);
        world.assert_late_steps_change_nothing(to);
        assert_eq!((world.primary(to).1.id, world.directory_entry().home), (primary, region(to)));
        assert!(world.shards[to].0.get(&Key::Stub(world.ann.clone(), old_laptop)).unwrap().is_some());
    }
}

#[test]
fn source_that_missed_the_deletion_releases_its_copy_before_a_later_account_arrives() {
    let mut world = World::new();
    world.move_to(OLD, NEW).unwrap();
    (0..2).for_each(|_| world.drive(OLD, 2));
    world.reregister(NEW);
    let primary = world.primary(NEW).1.id;
    world.move_to(NEW, OLD).unwrap();
    world.finish(NEW);
    assert_eq!((world.served(OLD), world.directory_entry().home), (None, region(NEW)));
    world.finish(OLD);
    world.finish(NEW);
    world.assert_late_steps_change_nothing(OLD);
    assert_eq!(world.primary(OLD).1.id, primary);
}

#[test]
fn entry_of_a_deleted_account_says_nothing_about_a_later_migration() {
    let mut world = World::new();
    let stale = DirectoryEntry { state: DirectoryState::Deleted, ..world.directory_entry() };
    world.reregister(OLD);
    world.move_to(OLD, NEW).unwrap();
    let payload = AccountPayload::collect(&world.shards[OLD].0, &world.ann).unwrap().unwrap();
    assert_eq!([stale, world.directory_entry()].map(|entry| payload.is_newer_than(&entry)), [true, false]);
}
