//! The session-set invariants I1 to I5 for one entry, written from the specification and not from the implementation.

use std::collections::{BTreeMap, BTreeSet};

use super::{AppliedState, ids};
use crate::history::Tombstone;

/// Checks an account that is new to this shard: registered by this entry, migrated in, or older than the observation.
pub(super) fn first(applied: &AppliedState) -> Vec<String> {
    let mut problems = well_formed(applied);
    let is_registered = applied.set_version == 1 && applied.home_epoch <= 1 && !applied.is_slot_import;
    if is_registered && !applied.has_unknown_commands {
        let linked: BTreeSet<&str> = applied.linked.iter().map(String::as_str).collect();
        if ids(applied) != linked {
            problems.push(format!("version 1 has sessions {:?}, but the entry links {linked:?}", ids(applied)));
        }
    }
    problems
}

/// Checks one account before and after an entry, which may contain several commands.
pub(super) fn step(before: &AppliedState, after: &AppliedState) -> Vec<String> {
    let mut problems = well_formed(after);
    let (old, new) = (ids(before), ids(after));
    let added: BTreeSet<&str> = new.difference(&old).copied().collect();
    let removed: BTreeSet<&str> = old.difference(&new).copied().collect();
    let known: BTreeMap<&str, &Tombstone> = before.tombstones.iter().map(|t| (t.session.as_str(), t)).collect();
    let fresh: Vec<&Tombstone> = after.tombstones.iter().filter(|t| !known.contains_key(t.session.as_str())).collect();
    problems.extend(tombstones(&known, &fresh, before, after, &removed));
    problems.extend(siblings(before, after));
    problems.extend(version(before, after, &added, &fresh));
    if !after.has_unknown_commands {
        let linked: BTreeSet<&str> = after.linked.iter().map(String::as_str).collect();
        let named: BTreeSet<&str> = after.named.iter().map(String::as_str).collect();
        let unannounced: Vec<_> = added.difference(&linked).collect();
        if !unannounced.is_empty() {
            problems.push(format!("sessions {unannounced:?} were added, but no command in the entry links them (I1)"));
        }
        // A session can be linked and ended within one entry, leaving only its tombstone.
        let ended = fresh.iter().map(|t| t.session.as_str()).chain(removed.iter().copied());
        let unnamed: BTreeSet<_> = ended.filter(|session| !named.contains(session)).collect();
        if !unnamed.is_empty() {
            problems.push(format!("sessions {unnamed:?} ended, but no command in the entry names them (I2)"));
        }
    }
    problems
}

fn well_formed(applied: &AppliedState) -> Vec<String> {
    let mut problems = Vec::new();
    let live = ids(applied);
    let seqs: BTreeSet<u64> = applied.sessions.iter().map(|live| live.seq).collect();
    if live.len() != applied.sessions.len() || seqs.len() != applied.sessions.len() {
        problems.push("duplicate session id or seq (I4)".to_owned());
    }
    let mut ended: BTreeSet<&str> = BTreeSet::new();
    for tombstone in &applied.tombstones {
        let session = tombstone.session.as_str();
        if live.contains(session) {
            problems.push(format!("{session} is live and has a tombstone (I3)"));
        }
        if !ended.insert(session) {
            problems.push(format!("{session} has two tombstones (I3)"));
        }
    }
    problems
}

/// Checks that existing tombstones stay unchanged or become stubs, and that new ones match the sessions that ended.
fn tombstones(
    known: &BTreeMap<&str, &Tombstone>,
    fresh: &[&Tombstone],
    before: &AppliedState,
    after: &AppliedState,
    removed: &BTreeSet<&str>,
) -> Vec<String> {
    let mut problems = Vec::new();
    let now: BTreeMap<&str, &Tombstone> = after.tombstones.iter().map(|t| (t.session.as_str(), t)).collect();
    for (session, tombstone) in known {
        match now.get(session) {
            None => problems.push(format!("the tombstone of {session} disappeared (I3)")),
            Some(other) if !tombstone.agrees(other) => {
                problems.push(format!("the tombstone of {session} changed (I3)"));
            }
            Some(other) if tombstone.is_stub() && !other.is_stub() => {
                problems.push(format!("the stub of {session} became a tombstone again (I3)"));
            }
            Some(_) => {}
        }
    }
    let of: BTreeSet<&str> = fresh.iter().map(|t| t.session.as_str()).collect();
    for session in removed.difference(&of) {
        problems.push(format!("{session} was removed without a tombstone (I3)"));
    }
    let was_live = ids(before);
    for tombstone in fresh {
        let session = tombstone.session.as_str();
        let is_transient = after.has_unknown_commands || after.named.iter().any(|named| named == session);
        if !was_live.contains(session) && !is_transient {
            problems.push(format!("{session} has a new tombstone, but was not live (I3)"));
        }
        if tombstone.log_index != after.log_index {
            problems.push(format!("the tombstone of {session} has the wrong log index {} (I3)", tombstone.log_index));
        }
        let made = before.set_version + 1..=after.set_version;
        if !tombstone.is_stub() && !made.contains(&tombstone.set_version) {
            problems.push(format!("the tombstone of {session} has the wrong version {} (I3)", tombstone.set_version));
        }
    }
    problems
}

/// Checks that each remaining session keeps its `seq`, and keeps its record unless a command targets it.
fn siblings(before: &AppliedState, after: &AppliedState) -> Vec<String> {
    let mut problems = Vec::new();
    for old in &before.sessions {
        let Some(new) = after.sessions.iter().find(|live| live.id == old.id) else { continue };
        if old.seq != new.seq {
            problems.push(format!("the seq of {} changed from {} to {} (I4)", old.id, old.seq, new.seq));
        }
        let has_digests = !old.digest.is_empty() && !new.digest.is_empty();
        if has_digests && !after.has_unknown_commands && old.digest != new.digest && !after.touched.contains(&old.id) {
            problems.push(format!("the record of {} changed, but no command targets it (I1)", old.id));
        }
    }
    problems
}

/// Checks that the version grows by one per change of the set. A replacing link adds and ends a session in one change,
/// so the increase is at least the larger of the link and end counts, and at most their sum.
fn version(before: &AppliedState, after: &AppliedState, added: &BTreeSet<&str>, fresh: &[&Tombstone]) -> Vec<String> {
    let was_live = ids(before);
    if after.set_version == 0 {
        // The account is deleted.
        let has_sessions = !after.sessions.is_empty();
        return has_sessions.then(|| "a deleted account has sessions".to_owned()).into_iter().collect();
    }
    if before.set_version == 0 {
        return vec!["a deleted account reappeared".to_owned()];
    }
    let ends: BTreeSet<u64> = fresh.iter().map(|t| t.set_version).collect();
    let transient = fresh.iter().filter(|t| !was_live.contains(t.session.as_str())).count() as u64;
    let links = added.len() as u64 + transient;
    let (least, most) = (links.max(ends.len() as u64), links + ends.len() as u64);
    match after.set_version.checked_sub(before.set_version) {
        None => {
            vec![format!("version {} follows version {} (I5)", after.set_version, before.set_version)]
        }
        Some(increase) if increase < least || increase > most => {
            let text = format!(
                "version {} follows version {} after {links} links and {} ending changes (I5)",
                after.set_version,
                before.set_version,
                ends.len()
            );
            vec![text]
        }
        Some(_) => Vec::new(),
    }
}
