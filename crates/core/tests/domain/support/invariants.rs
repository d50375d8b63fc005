//! Checks the invariants between two consecutive states, from the records alone. It sees no commands or replies and
//! shares no code with the production invariant checks.

use std::collections::{BTreeMap, BTreeSet};

use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, Digest, SessionId, TicketId};
use kindred_core::limits::{REVOCATION_TTL_MS, TICKET_REPLIES_MAX};
use kindred_core::model::{
    Account, Actor, EndReason, Role, Session, SetChange, Stub, TicketOutcome, TicketState, Tombstone,
};
use kindred_core::state::{Key, Record, Shard, Timer};
use kindred_core::state_machine::memory::Memory;

/// History accumulated over the whole run.
#[derive(Clone, Default)]
pub struct InvariantChecker {
    numbers: BTreeMap<SessionId, (AccountId, u64)>,
    highest: BTreeMap<AccountId, u64>,
    tickets: BTreeSet<(AccountId, TicketId)>,
    chains: BTreeMap<AccountId, Digest>,
    tombstones: BTreeMap<SessionId, Tombstone>,
}

impl InvariantChecker {
    /// Panics with the id of a violated invariant. `limit` is the highest companion limit that the entry requested.
    pub fn check(&mut self, before: &Memory, after: &Memory, limit: u32) {
        for account in accounts(after) {
            let old = accounts(before).find(|old| old.id == account.id);
            self.check_account(old, account, limit, before, after);
        }
        for account in accounts(before).filter(|a| !after.records.contains_key(&Key::Account(a.id.clone()))) {
            check_deleted(account, after);
        }
        self.check_tombstones(after);
        check_revocations(before, after);
        check_compact_tickets(before, after);
        for (key, record) in &before.records {
            // A ticket outcome may expire, but never changes (I6).
            if let (Key::Outcome(..), Record::Outcome(previous)) = (key, record) {
                assert!(
                    after.records.get(key).is_none_or(|current| *current == Record::Outcome(previous.clone())),
                    "I6"
                );
            }
        }
    }

    /// I5, and with it I1–I4, I8 and I20: the earlier state plus the changes equals the later state.
    fn check_account(&mut self, old: Option<&Account>, account: &Account, limit: u32, before: &Memory, after: &Memory) {
        let deleted_version = match before.records.get(&Key::Deleted(account.id.clone())) {
            Some(Record::Deleted(deletion)) => Some(deletion.set_version),
            _ => None,
        };
        if deleted_version.is_some() {
            // A later account of an id continues its versions and session numbers, but not its digests.
            assert!(!after.records.contains_key(&Key::Deleted(account.id.clone())), "I43: deleted and live");
            self.chains.remove(&account.id);
        } else if old.is_none() && account.home_epoch > 1 {
            // An imported account starts with its own history.
            return self.check_installed(account, after);
        }
        let (mut live, from, epoch, limit) = match old {
            Some(old) => (
                old.live_sessions().cloned().collect(),
                old.set_version,
                old.auth_epoch,
                limit.max(old.companion_limit),
            ),
            None => (Vec::new(), deleted_version.unwrap_or(0), 0, limit),
        };
        assert!(account.set_version >= from, "I5: set_version decreased");
        assert!(account.auth_epoch >= epoch, "I22: auth_epoch decreased");
        for version in from + 1..=account.set_version {
            let Some(Record::Change(change)) = after.records.get(&Key::Change(account.id.clone(), version)) else {
                panic!("I5: change {version} is missing");
            };
            assert_eq!(change.version, version, "I5");
            self.check_change(account, &mut live, change, limit, after);
            self.chain(account, change);
        }
        assert_eq!(live.len(), account.sessions.len(), "I1, I2, I5: the changes do not lead to the set");
        let mut records = 0;
        for (previous, current) in live.iter().zip(&account.sessions) {
            records += check_session_update(previous, current);
        }
        if let Some(old) = old {
            let raised = account.record_version.checked_sub(old.record_version).expect("record_version decreased");
            assert!(raised >= records, "a session record changed without raising the account's record_version");
            let lock_changed = old.locked_at_ms.is_some() != account.locked_at_ms.is_some();
            assert!(!lock_changed || account.auth_epoch > epoch, "I22: a lock change did not raise auth_epoch");
        }
        assert_eq!(*self.chains.get(&account.id).unwrap(), account.set_digest, "I5: digest");
    }

    /// Checks I3, I4 and I6 on an imported account.
    fn check_installed(&mut self, account: &Account, after: &Memory) {
        let ended = after.records.iter().filter_map(|(key, record)| match (key, record) {
            (Key::Tombstone(of, _), Record::Tombstone(t)) if *of == account.id => Some(&t.session),
            _ => None,
        });
        let mut numbers = BTreeSet::new();
        for session in account.live_sessions().chain(ended) {
            assert!(numbers.insert(session.seq), "I4: duplicate seq {}", session.seq);
            let known = self.numbers.insert(session.id, (account.id.clone(), session.seq));
            assert!(known.is_none(), "I4: session id reused");
            if let Some(ticket) = session.ticket {
                assert!(self.tickets.insert((account.id.clone(), ticket)), "I6: ticket reused");
            }
        }
        for (key, record) in &after.records {
            if let (Key::Stub(of, session), Record::Stub(stub)) = (key, record)
                && *of == account.id
            {
                assert!(numbers.insert(stub.seq), "I4: duplicate seq {}", stub.seq);
                let known = self.numbers.insert(*session, (account.id.clone(), stub.seq));
                assert!(known.is_none(), "I4: session id reused");
            }
        }
        assert!(numbers.iter().copied().eq(1..account.next_session_seq), "I3: a session without tombstone or stub");
        self.highest.insert(account.id.clone(), account.next_session_seq - 1);
        self.chains.insert(account.id.clone(), account.set_digest);
    }

    fn check_change(
        &mut self,
        account: &Account,
        live: &mut Vec<Session>,
        change: &SetChange,
        limit_before: u32,
        after: &Memory,
    ) {
        assert!(!(change.added.is_empty() && change.ended.is_empty()), "I5: empty change");
        assert!(change.added.len() <= 1, "I1: more than one session added");
        for tombstone in &change.ended {
            let at = live
                .iter()
                .position(|s| s.id == tombstone.session.id)
                .expect("I2, I3: ended a session that was not live");
            // In an account recovery, the actor is the primary that the same change adds.
            let is_recovering = |s: &&Session| s.role == Role::Primary && tombstone.actor == Actor::Session(s.id);
            let actor = change.added.iter().find(is_recovering).cloned().or_else(|| actor_of(tombstone, live, after));
            check_session_update(&live.remove(at), &tombstone.session);
            if let Some(actor) = actor {
                let quarantined = actor.role == Role::Companion && tombstone.at_ms < actor.quarantine_until_ms;
                let itself = actor.id == tombstone.session.id;
                assert!(!quarantined || itself, "I20: a quarantined session ended another");
                let pinned = tombstone.session.pinned && actor.role == Role::Companion;
                assert!(!pinned || itself, "a sibling ended a pinned session");
            }
            let kept = after.records.get(&Key::Tombstone(account.id.clone(), tombstone.session.id));
            assert_eq!(kept, Some(&Record::Tombstone(tombstone.clone())), "I3");
        }
        let linked = !change.added.is_empty();
        let added_primary = change.added.iter().all(|s| s.role == Role::Primary);
        let replaced = match added_primary {
            true => change.ended.iter().all(|t| t.reason == EndReason::PrimaryReplaced),
            false => change.ended.iter().all(|t| t.reason == EndReason::ReplacedByLink) && change.ended.len() <= 1,
        };
        assert!(!linked || replaced, "I8: a link ended more than the session that it replaces");
        for session in &change.added {
            let highest = self.highest.entry(account.id.clone()).or_default();
            assert!(session.seq > *highest, "I4: seq {} reused", session.seq);
            *highest = session.seq;
            let known = self.numbers.insert(session.id, (account.id.clone(), session.seq));
            assert!(known.is_none(), "I4: session id reused");
            assert!(live.iter().all(|s| s.device_key != session.device_key), "I6: a device has two sessions");
            if let Some(ticket) = session.ticket {
                assert!(self.tickets.insert((account.id.clone(), ticket)), "I6: ticket reused");
                let outcome = match after.records.get(&Key::Outcome(account.id.clone(), ticket)) {
                    Some(Record::Outcome(outcome)) => Some(outcome.clone()),
                    _ => outcome_in_ticket(after, &account.id, &ticket),
                };
                let names_session = matches!(outcome, Some(TicketOutcome::Linked(r)) if r.session == session.id);
                assert!(names_session, "I6: the ticket outcome does not name the session");
            }
            live.push(session.clone());
        }
        // The limit may have changed within the entry, so use its highest value.
        let companions = live.iter().filter(|s| s.role == Role::Companion).count();
        let limit = usize::try_from(account.companion_limit.max(limit_before)).unwrap();
        assert!(!linked || companions <= limit, "I8: over the limit");
    }

    fn chain(&mut self, account: &Account, change: &SetChange) {
        let chain = self.chains.entry(account.id.clone()).or_insert_with(|| set_digest::empty(&account.id));
        *chain = set_digest::next(chain, change.version, &change.added, &change.ended);
        assert_eq!(*chain, change.digest, "I5: the chain is broken at {}", change.version);
    }

    fn check_tombstones(&mut self, after: &Memory) {
        for record in after.records.values() {
            if let Record::Tombstone(tombstone) = record {
                let first = self.tombstones.entry(tombstone.session.id).or_insert_with(|| tombstone.clone());
                assert_eq!(first, tombstone, "I3: a tombstone was changed");
            }
        }
        let live: BTreeSet<_> = accounts(after).flat_map(|a| a.sessions.iter().map(|s| s.id)).collect();
        for (id, (account, _)) in &self.numbers {
            let stub = match after.records.get(&Key::Stub(account.clone(), *id)) {
                Some(Record::Stub(stub)) => Some(*stub),
                _ => None,
            };
            let has_tombstone = after.records.contains_key(&Key::Tombstone(account.clone(), *id));
            assert!(!(has_tombstone && stub.is_some()), "I3: a tombstone and a stub");
            let ended = has_tombstone || stub.is_some();
            assert!(ended || !self.tombstones.contains_key(id), "I3: a tombstone is gone");
            if let (Some(stub), Some(first)) = (stub, self.tombstones.get(id)) {
                assert_eq!(stub, Stub::from(first), "I3: a stub differs from its tombstone");
            }
            let live = live.contains(id);
            assert!(live != ended, "I3: session {id} is live: {live}, has a tombstone: {ended}");
        }
    }
}

/// The revocation feed lists exactly the newly ended sessions, and retains them long enough.
fn check_revocations(before: &Memory, after: &Memory) {
    let is_imported = |account: &AccountId| {
        let is_new = [Key::Account, Key::Deleted].iter().all(|key| !before.records.contains_key(&key(account.clone())));
        let now = after.records.get(&Key::Account(account.clone()));
        is_new && matches!(now, Some(Record::Account(account)) if account.home_epoch > 1)
    };
    let ended = |memory: &Memory| -> BTreeSet<SessionId> {
        let left = memory.records.keys().filter_map(|key| match key {
            Key::Tombstone(account, session) | Key::Stub(account, session) if !is_imported(account) => Some(*session),
            _ => None,
        });
        left.collect()
    };
    let as_batch = |(key, record): (&Key, &Record)| match (key, record) {
        (Key::Revoked(log_index), Record::Revoked(revoked)) => Some((*log_index, revoked.clone())),
        _ => None,
    };
    let new: Vec<_> =
        after.records.iter().filter(|(key, _)| !before.records.contains_key(key)).filter_map(as_batch).collect();
    let named: BTreeSet<_> = new.iter().flat_map(|(_, revoked)| &revoked.sessions).map(|stub| stub.session).collect();
    assert!(ended(after).difference(&ended(before)).eq(&named), "the revocation feed differs from the ended sessions");
    let previous = clock(before);
    let current = clock(after);
    match &new[..] {
        [] => assert_eq!(previous.last_revoked, current.last_revoked),
        [(log_index, revoked)] => {
            assert_eq!((revoked.previous, *log_index), (previous.last_revoked, current.last_revoked))
        }
        more => panic!("one entry wrote {} revocation batches", more.len()),
    }
    for (log_index, gone) in
        before.records.iter().filter(|(key, _)| !after.records.contains_key(key)).filter_map(as_batch)
    {
        assert!(current.time_ms >= gone.at_ms + REVOCATION_TTL_MS, "revocations at {log_index} expired early");
    }
}

fn clock(memory: &Memory) -> Shard {
    match memory.records.get(&Key::Shard) {
        Some(Record::Shard(shard)) => shard.clone(),
        _ => Shard::default(),
    }
}

/// Checks that only mutable fields of a session changed, and returns how many times it was updated.
fn check_session_update(previous: &Session, current: &Session) -> u64 {
    let changed = Session {
        device_key: current.device_key,
        key_generation: current.key_generation,
        pinned: current.pinned,
        activity: current.activity,
        connection: current.connection.clone(),
        status_index: if previous.status_index == 0 { current.status_index } else { previous.status_index },
        record_version: current.record_version,
        ..previous.clone()
    };
    assert_eq!(changed, *current, "I1: an immutable session field changed");
    let rotations = current.key_generation.checked_sub(previous.key_generation).expect("I11: key_generation decreased");
    let records = current.record_version.checked_sub(previous.record_version).expect("record_version decreased");
    assert!(
        records >= rotations && (rotations > 0 || previous.device_key == current.device_key),
        "I11: key changed without a new generation"
    );
    assert!(records > 0 || previous == current, "a record changed under the same version");
    records
}

/// Deletion leaves a deletion record, and a tombstone or stub for every session.
fn check_deleted(account: &Account, after: &Memory) {
    let Some(Record::Deleted(deletion)) = after.records.get(&Key::Deleted(account.id.clone())) else {
        panic!("I2: account {} is gone", account.id);
    };
    assert!(deletion.set_version >= account.set_version, "I5: set_version decreased");
    for session in &account.sessions {
        let key = Key::Stub(account.id.clone(), session.id);
        let tombstone = after.records.contains_key(&Key::Tombstone(account.id.clone(), session.id));
        assert!(
            tombstone || after.records.contains_key(&key),
            "I2, I3: session {} has no tombstone or stub",
            session.id
        );
    }
}

fn accounts(memory: &Memory) -> impl Iterator<Item = &Account> {
    memory.records.values().filter_map(|record| match record {
        Record::Account(account) => Some(account.as_ref()),
        _ => None,
    })
}

fn actor_of(tombstone: &Tombstone, live: &[Session], after: &Memory) -> Option<Session> {
    let Actor::Session(id) = tombstone.actor else { return None };
    let ended = after.records.values().find_map(|record| match record {
        Record::Tombstone(t) if t.session.id == id => Some(t.session.clone()),
        _ => None,
    });
    let actor = live.iter().find(|s| s.id == id).cloned().or(ended);
    Some(actor.expect("I3: the actor was never a session"))
}

/// The decision that a compact ticket records.
pub fn outcome_in_ticket(memory: &Memory, id: &AccountId, ticket: &TicketId) -> Option<TicketOutcome> {
    let Record::Ticket(ticket) = memory.records.get(&Key::Ticket(*ticket))? else { return None };
    match (&ticket.replies, ticket.state.clone()) {
        (Some(_), TicketState::Linked { account, receipt, .. }) if account == *id => {
            Some(TicketOutcome::Linked(receipt))
        }
        (Some(_), TicketState::Refused { account, reason }) if account == *id => Some(TicketOutcome::Refused(reason)),
        _ => None,
    }
}

/// I36: a compact ticket leads to each of its stored replies. While it waits, it has a timer and is counted.
fn check_compact_tickets(before: &Memory, after: &Memory) {
    let timers = after.records.iter().flat_map(|pair| match pair {
        (_, Record::Removals(timers)) => timers.as_slice(),
        (Key::Timer(_, timer), _) => std::slice::from_ref(timer),
        _ => &[],
    });
    let timers: BTreeSet<_> = timers.collect();
    let mut waiting = 0;
    for (key, record) in &after.records {
        if let Record::Ticket(ticket) = record
            && let Some(replies) = &ticket.replies
        {
            assert!(replies.inline.len() <= TICKET_REPLIES_MAX, "I36: too many replies");
            assert_eq!(replies.inline[0].request, ticket.opened_by, "I36: the reply to Open is missing");
            if matches!(ticket.state, TicketState::Open | TicketState::Scanned(_)) {
                assert!(timers.contains(&Timer::TicketExpiry(ticket.id)), "I36: no deadline");
                waiting += 1;
            }
        }
        if let Key::TicketReply(id, _) = key
            && !before.records.contains_key(key)
            && [before, after].iter().all(|memory| memory.records.contains_key(&Key::Ticket(*id)))
            && let Record::Ticket(ticket) = &after.records[&Key::Ticket(*id)]
        {
            assert!(ticket.replies.as_ref().is_none_or(|replies| replies.has_overflow), "I36: unreachable reply");
        }
    }
    assert_eq!(Shard::of(after).unwrap().waiting_tickets, waiting, "I36: miscounted tickets");
}
