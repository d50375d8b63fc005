//! The session-set invariants I1 to I5 for one entry, written from the specification and not from the implementation.

use std::collections::{BTreeMap, BTreeSet};

use super::{Applied, LAW, ids};
use crate::history::Tombstone;

type Wrong = (&'static str, String);

/// Checks an account that is new to this shard: registered by this entry, migrated in, or older than the observation.
pub(super) fn first(applied: &Applied) -> Vec<Wrong> {
    let mut wrong = well_formed(applied);
    let is_registered = applied.set_version == 1 && applied.home_epoch <= 1 && !applied.is_brought;
    if is_registered && !applied.is_blind {
        let linked: BTreeSet<&str> = applied.linked.iter().map(String::as_str).collect();
        if ids(applied) != linked {
            wrong.push((LAW, format!("version 1 has sessions {:?}, but the entry links {linked:?}", ids(applied))));
        }
    }
    wrong
}

/// Checks one account before and after an entry, which may contain several commands.
pub(super) fn step(before: &Applied, after: &Applied) -> Vec<Wrong> {
    let mut wrong = well_formed(after);
    let (old, new) = (ids(before), ids(after));
    let came: BTreeSet<&str> = new.difference(&old).copied().collect();
    let left: BTreeSet<&str> = old.difference(&new).copied().collect();
    let known: BTreeMap<&str, &Tombstone> = before.tombstones.iter().map(|t| (t.session.as_str(), t)).collect();
    let fresh: Vec<&Tombstone> = after.tombstones.iter().filter(|t| !known.contains_key(t.session.as_str())).collect();
    wrong.extend(tombstones(&known, &fresh, (before, after), &left));
    wrong.extend(siblings(before, after));
    wrong.extend(version(before, after, &came, &fresh));
    if !after.is_blind {
        let linked: BTreeSet<&str> = after.linked.iter().map(String::as_str).collect();
        let named: BTreeSet<&str> = after.named.iter().map(String::as_str).collect();
        let unannounced: Vec<_> = came.difference(&linked).collect();
        if !unannounced.is_empty() {
            wrong.push((LAW, format!("sessions {unannounced:?} were added, but no command in the entry links them (I1)")));
        }
        // A session can be linked and ended within one entry, leaving only its tombstone.
        let over = fresh.iter().map(|t| t.session.as_str()).chain(left.iter().copied());
        let unnamed: BTreeSet<_> = over.filter(|session| !named.contains(session)).collect();
        if !unnamed.is_empty() {
            wrong.push((LAW, format!("sessions {unnamed:?} ended, but no command in the entry names them (I2)")));
        }
    }
    wrong
}

/// Invariants of a single state.
fn well_formed(applied: &Applied) -> Vec<Wrong> {
    let mut wrong = Vec::new();
    let live = ids(applied);
    let seqs: BTreeSet<u64> = applied.sessions.iter().map(|live| live.seq).collect();
    if live.len() != applied.sessions.len() || seqs.len() != applied.sessions.len() {
        wrong.push((LAW, "duplicate session id or seq (I4)".to_owned()));
    }
    let mut over: BTreeSet<&str> = BTreeSet::new();
    for tombstone in &applied.tombstones {
        let session = tombstone.session.as_str();
        if live.contains(session) {
            wrong.push((LAW, format!("{session} is live and has a tombstone (I3)")));
        }
        if !over.insert(session) {
            wrong.push((LAW, format!("{session} has two tombstones (I3)")));
        }
    }
    wrong
}

/// Existing tombstones stay unchanged or become stubs. New ones match exactly the sessions that ended.
fn tombstones(
    known: &BTreeMap<&str, &Tombstone>,
    fresh: &[&Tombstone],
    (before, after): (&Applied, &Applied),
    left: &BTreeSet<&str>,
) -> Vec<Wrong> {
    let mut wrong = Vec::new();
    let now: BTreeMap<&str, &Tombstone> = after.tombstones.iter().map(|t| (t.session.as_str(), t)).collect();
    for (session, tombstone) in known {
        match now.get(session) {
            None => wrong.push((LAW, format!("the tombstone of {session} disappeared (I3)"))),
            Some(other) if !tombstone.agrees(other) => {
                wrong.push((LAW, format!("the tombstone of {session} changed (I3)")));
            }
            Some(other) if tombstone.is_stub() && !other.is_stub() => {
                wrong.push((LAW, format!("the stub of {session} became a tombstone again (I3)")));
            }
            Some(_) => {}
        }
    }
    let of: BTreeSet<&str> = fresh.iter().map(|t| t.session.as_str()).collect();
    for session in left.difference(&of) {
        wrong.push((LAW, format!("{session} was removed without a tombstone (I3)")));
    }
    let was_live = ids(before);
    for tombstone in fresh {
        let session = tombstone.session.as_str();
        let at_once = after.is_blind || after.named.iter().any(|named| named == session);
        if !was_live.contains(session) && !at_once {
            wrong.push((LAW, format!("{session} has a new tombstone, but was not live (I3)")));
        }
        if tombstone.log_index != after.log_index {
            wrong.push((LAW, format!("the tombstone of {session} has the wrong log index {} (I3)", tombstone.log_index)));
        }
        let made = before.set_version + 1..=after.set_version;
        if !tombstone.is_stub() && !made.contains(&tombstone.set_version) {
            let text = format!("the tombstone of {session} has the wrong version {} (I3)", tombstone.set_version);
            wrong.push((LAW, text));
        }
    }
    wrong
}

/// A remaining session keeps its `seq`, and keeps its record unless a command targets it.
fn siblings(before: &Applied, after: &Applied) -> Vec<Wrong> {
    let mut wrong = Vec::new();
    for old in &before.sessions {
        let Some(new) = after.sessions.iter().find(|live| live.id == old.id) else { continue };
        if old.seq != new.seq {
            wrong.push((LAW, format!("the seq of {} changed from {} to {} (I4)", old.id, old.seq, new.seq)));
        }
        let is_told = !old.digest.is_empty() && !new.digest.is_empty();
        if is_told && !after.is_blind && old.digest != new.digest && !after.touched.contains(&old.id) {
            wrong.push((LAW, format!("the record of {} changed, but no command targets it (I1)", old.id)));
        }
    }
    wrong
}

/// The version grows by one per membership change. A replacing link adds and ends a session in one change, so the
/// increase is between the larger of the two counts and their sum.
fn version(before: &Applied, after: &Applied, came: &BTreeSet<&str>, fresh: &[&Tombstone]) -> Vec<Wrong> {
    let was_live = ids(before);
    if after.set_version == 0 {
        // The account is deleted.
        let stays = !after.sessions.is_empty();
        return stays.then(|| (LAW, "a deleted account has sessions".to_owned())).into_iter().collect();
    }
    if before.set_version == 0 {
        return vec![(LAW, "a deleted account reappeared".to_owned())];
    }
    let ends: BTreeSet<u64> = fresh.iter().map(|t| t.set_version).collect();
    let passed = fresh.iter().filter(|t| !was_live.contains(t.session.as_str())).count() as u64;
    let links = came.len() as u64 + passed;
    let (least, most) = (links.max(ends.len() as u64), links + ends.len() as u64);
    match after.set_version.checked_sub(before.set_version) {
        None => vec![(LAW, format!("version {} follows version {} (I5)", after.set_version, before.set_version))],
        Some(rise) if rise < least || rise > most => {
            let text = format!(
                "version {} follows version {} after {links} links and {} ending changes (I5)",
                after.set_version,
                before.set_version,
                ends.len()
            );
            vec![(LAW, text)]
        }
        Some(_) => Vec::new(),
    }
}
