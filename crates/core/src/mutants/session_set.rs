//! Bugs in the session set: numbering, ending sessions, and the records of a change.

use crate::account::activity::IdleAction;
use crate::crypto::canonical::sha256;
use crate::id::{AccountId, Digest, PublicKey, SessionId};
use crate::model::{Account, Actor, EndReason, Role, Session, SetChange, SharedSession, Tombstone};
use crate::mutants;
use crate::outcome::{Outcome, Reply};
use crate::state::{Key, ReadError, Record};
use crate::state_machine::apply::Tx;
use crate::state_machine::apply::account::actor_of;
use crate::state_machine::command::Invocation;

/// A command reads the account as it was before its entry, and misses the changes of earlier commands.
pub(crate) fn link_stale_set() -> bool {
    mutants::is("link-stale-set")
}

/// A new session's number follows the highest live one, so the number of an ended session is used again.
pub(crate) fn seq_from_live_set(account: &Account, seq: u64) -> u64 {
    match account.sessions.iter().map(|session| session.seq).max() {
        Some(highest) if mutants::is("seq-from-live-set") => highest + 1,
        _ => seq,
    }
}

/// The run-time check does not notice [`seq_from_live_set`].
pub(crate) fn added_session_unchecked() -> bool {
    mutants::is("seq-from-live-set")
}

/// A session's id is derived from its device key, so a device that links again gets its old id.
pub(crate) fn session_id_from_device(account: &AccountId, device_key: &PublicKey, hash: Digest) -> Digest {
    if mutants::is("session-id-from-device") {
        sha256(&[b"session", account.as_bytes(), device_key.as_bytes()])
    } else {
        hash
    }
}

/// A replacing link raises `set_version` by two.
pub(crate) fn replacing_bumps_twice(account: &mut Account, added: &[Session], ended: &[Tombstone]) {
    if mutants::is("replacing-bumps-twice") && !added.is_empty() && !ended.is_empty() {
        account.set_version += 1;
    }
}

/// The run-time check does not notice [`replacing_bumps_twice`].
pub(crate) fn set_version_unchecked() -> bool {
    mutants::is("replacing-bumps-twice")
}

/// A replaced session gets no tombstone.
pub(crate) fn replaced_without_tombstone(change: &SetChange) -> bool {
    mutants::is("replaced-without-tombstone") && !change.added.is_empty()
}

/// The change record of a replacing link omits the session that ended.
pub(crate) fn change_without_ended(change: SetChange) -> SetChange {
    if mutants::is("change-without-ended") && !change.added.is_empty() {
        SetChange { ended: Vec::new(), ..change }
    } else {
        change
    }
}

/// An unlink finds its target by its position among the companions, or by the device key of an ended session.
pub(crate) fn unlink_position(
    tx: &Tx<'_>,
    account: &Account,
    target: &SessionId,
    position: Option<usize>,
) -> Result<Option<usize>, ReadError> {
    if mutants::is("unlink-wrong-index") {
        let mut companions = account.sessions.iter().filter(|session| session.role == Role::Companion);
        return Ok(companions.position(|session| session.id == *target).or(position));
    }
    Ok(match tx.tombstone(&account.id, target)? {
        Some(tombstone) if mutants::is("unlink-follows-device") => {
            account.sessions.iter().position(|session| session.device_key == tombstone.session.device_key)
        }
        _ => position,
    })
}

/// A refused unlink writes a tombstone for a session that stays live.
pub(crate) fn refused_unlink_leaves_tombstone(
    tx: &mut Tx<'_>,
    invocation: &Invocation,
    account: &Account,
    target: &SharedSession,
) {
    if mutants::is("refused-unlink-leaves-tombstone") {
        let reason = EndReason::UserUnlinkedFromSibling;
        let by = actor_of(&invocation.principal);
        let tombstone = tx.new_tombstone(account, target.clone(), reason, by, invocation);
        tx.put(Key::Tombstone(account.id.clone(), target.id), Record::Tombstone(tombstone));
    }
}

/// UnlinkOthers also ends sessions that were linked after the version that it names.
pub(crate) fn unlink_others_unversioned() -> bool {
    mutants::is("unlink-others-unversioned")
}

/// ReplacePrimary also ends sessions that it does not list.
pub(crate) fn replace_primary_unversioned() -> bool {
    mutants::is("replace-primary-unversioned")
}

/// Rotating a device key gives the session a new id.
pub(crate) fn rotate_reissues_session(id: &mut SessionId, device_key: &PublicKey) {
    if mutants::is("rotate-reissues-session") {
        id.0.copy_from_slice(&device_key.0[..SessionId::LEN]);
    }
}

/// The run-time check does not notice [`rotate_reissues_session`].
pub(crate) fn session_id_unchecked(allowed: Session, id: SessionId) -> Session {
    if mutants::is("rotate-reissues-session") { Session { id, ..allowed } } else { allowed }
}

/// A second connection ends the session at `position`.
pub(crate) fn connect_ends(
    tx: &mut Tx<'_>,
    invocation: &Invocation,
    account: &Account,
    position: usize,
) -> Option<Result<Reply, ReadError>> {
    let is_connected = account.sessions[position].connection_number() > 0;
    (is_connected && mutants::is("connection-ends-session")).then(|| {
        let tombstone = end_session(tx, invocation, account, position, actor_of(&invocation.principal));
        Ok(Ok(Outcome::Ended(Box::new(tombstone))))
    })
}

/// A sweep ends a session whether or not it is idle.
pub(crate) fn idle_sweep_unchecked(due: IdleAction) -> IdleAction {
    if mutants::is("idle-sweep-unchecked") { IdleAction::End } else { due }
}

/// Signs out the session at `position`, as if it had asked for that.
pub(super) fn end_session(
    tx: &mut Tx<'_>,
    invocation: &Invocation,
    before: &Account,
    position: usize,
    by: Actor,
) -> Tombstone {
    let mut account = before.clone();
    let session = account.sessions.remove(position);
    let tombstone = tx.new_tombstone(&account, session, EndReason::SelfLogout, by, invocation);
    tx.commit_set(before, account, Vec::new(), vec![tombstone.clone()], invocation.request);
    tombstone
}
