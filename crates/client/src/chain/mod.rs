//! A client's verified copy of a session set. Each change must have the next version, extend the digest chain and be
//! consistent with the current sessions. Otherwise it is rejected and the view stays unchanged.
//!
//! A client that keeps a [`View`] across calls detects a cluster that has lost or altered history. The digest chain is
//! specified in `docs/reference/encoding.md`.
//!
//! If a deleted id is registered again, the new account continues its versions but begins a new chain. A watch of the
//! old account then reports the deletion, and `Reconcile` answers an old or empty view with a snapshot.

use std::collections::BTreeMap;

use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, Digest, PublicKey, SessionId};
use kindred_core::reconcile::{ClientView, Set};
use kindred_wire::convert::{self, Decoded, Invalid};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::reconcile_reply::Result as Reconciled;
use kindred_wire::pb::session::v1::watch_account_reply::Event;

/// Why a reply is inconsistent with a [`View`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChainError {
    /// The reply has an older version than the view.
    #[error("set_version went back from {held} to {told}")]
    WentBack {
        /// The view's version.
        held: u64,
        /// The reply's version.
        told: u64,
    },
    /// The reply skips or repeats a version.
    #[error("received set_version {told}, expected {expected}")]
    Gap {
        /// The expected version.
        expected: u64,
        /// The received version.
        told: u64,
    },
    /// The digest does not extend the chain, or differs from the view's at the same version.
    #[error("the digest of set_version {version} is {told}, expected {expected}")]
    OtherDigest {
        /// The version with the wrong digest.
        version: u64,
        /// The digest computed from the view.
        expected: Digest,
        /// The received digest.
        told: Digest,
    },
    /// A change ends an unknown session or adds a known one, or a list differs from the view at the same version.
    #[error("session {session} is inconsistent with the session set at set_version {version}")]
    OtherSessions {
        /// The version of the change or list.
        version: u64,
        /// The inconsistent session.
        session: SessionId,
    },
    /// A change adds and ends no session.
    #[error("the change to set_version {version} is empty")]
    Empty {
        /// The version of the change.
        version: u64,
    },
    /// The reply cannot be decoded.
    #[error(transparent)]
    Malformed(#[from] Invalid),
}

/// Computes the value that `change.digest` must have. Fails if the change cannot be decoded.
pub fn next_digest(before: &Digest, change: &pb::SetChange) -> Decoded<Digest> {
    let added = change.added.iter().map(decode_added).collect::<Decoded<Vec<_>>>()?;
    let ended = change.ended.iter().map(decode_ended).collect::<Decoded<Vec<_>>>()?;
    Ok(set_digest::next_from_parts(before, change.version, added, ended))
}

/// Verifies that `changes` extend the chain from `(version, digest)`, and returns the final version and digest. Fails
/// at the first change that is out of sequence, empty, malformed or has the wrong digest.
pub fn verify(version: u64, digest: &Digest, changes: &[pb::SetChange]) -> Result<(u64, Digest), ChainError> {
    changes.iter().try_fold((version, *digest), |(version, digest), change| {
        if Some(change.version) != version.checked_add(1) {
            return Err(ChainError::Gap { expected: version.saturating_add(1), told: change.version });
        }
        if change.added.is_empty() && change.ended.is_empty() {
            return Err(ChainError::Empty { version: change.version });
        }
        let expected = next_digest(&digest, change)?;
        let received = convert::digest(&change.digest, "change.digest")?;
        if received != expected {
            return Err(ChainError::OtherDigest { version: change.version, expected, told: received });
        }
        Ok((change.version, received))
    })
}

/// A client's copy of one account's session set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct View {
    account: AccountId,
    version: u64,
    digest: Digest,
    sessions: BTreeMap<SessionId, u64>,
}

impl View {
    /// Returns the empty session set at version 0. Only a view that starts here is verified end to end.
    pub fn empty(account: &AccountId) -> Self {
        Self { account: account.clone(), version: 0, digest: set_digest::empty(account), sessions: BTreeMap::new() }
    }

    /// Restores a view that the caller has stored.
    pub fn from_parts(account: &AccountId, version: u64, digest: Digest, sessions: BTreeMap<SessionId, u64>) -> Self {
        Self { account: account.clone(), version, digest, sessions }
    }

    /// The account whose session set this view copies.
    pub fn account(&self) -> &AccountId {
        &self.account
    }

    /// The view's `set_version`, which increases with each change to the session set.
    pub fn version(&self) -> u64 {
        self.version
    }

    /// The digest of the chain of changes up to [`Self::version`].
    pub fn digest(&self) -> &Digest {
        &self.digest
    }

    /// The live sessions, each with its sequence number within the account.
    pub fn sessions(&self) -> &BTreeMap<SessionId, u64> {
        &self.sessions
    }

    /// The view as a `Reconcile` argument, identified by its digest.
    pub fn by_digest(&self) -> ClientView {
        ClientView { set_version: self.version, set: Set::Digest(self.digest) }
    }

    /// The view as a `Reconcile` argument, listing its sessions in `seq` order.
    pub fn by_list(&self) -> ClientView {
        let mut sessions: Vec<_> = self.sessions.iter().map(|(id, seq)| (*id, *seq)).collect();
        sessions.sort_by_key(|(_, seq)| *seq);
        ClientView { set_version: self.version, set: Set::Sessions(sessions) }
    }

    /// Applies all changes or none. Fails like [`verify`], or with [`ChainError::OtherSessions`].
    pub fn advance(&mut self, changes: &[pb::SetChange]) -> Result<(), ChainError> {
        let (version, digest) = verify(self.version, &self.digest, changes)?;
        let mut sessions = self.sessions.clone();
        for change in changes {
            let other = |session| ChainError::OtherSessions { version: change.version, session };
            for (id, seq, _) in change.ended.iter().map(decode_ended).collect::<Decoded<Vec<_>>>()? {
                if sessions.remove(&id) != Some(seq) {
                    return Err(other(id));
                }
            }
            for (id, seq, _) in change.added.iter().map(decode_added).collect::<Decoded<Vec<_>>>()? {
                if sessions.insert(id, seq).is_some() {
                    return Err(other(id));
                }
            }
        }
        (self.version, self.digest, self.sessions) = (version, digest, sessions);
        Ok(())
    }

    /// Replaces the view with a snapshot. Fails if the snapshot is malformed, is older than the view, or differs from
    /// it at the same version.
    pub fn replace(&mut self, snapshot: &pb::Snapshot) -> Result<(), ChainError> {
        let digest = convert::digest(&snapshot.set_digest, "set_digest")?;
        let sessions = seqs_by_id(&snapshot.sessions)?;
        self.check_not_stale(snapshot.set_version, &digest)?;
        if snapshot.set_version == self.version
            && let Some((session, _)) = first_difference(&self.sessions, &sessions)
        {
            return Err(ChainError::OtherSessions { version: self.version, session });
        }
        (self.version, self.digest, self.sessions) = (snapshot.set_version, digest, sessions);
        Ok(())
    }

    /// Applies a watch event with [`Self::advance`] or [`Self::replace`]. A heartbeat must match the view.
    pub fn event(&mut self, event: &Event) -> Result<(), ChainError> {
        match event {
            Event::Change(change) => self.advance(std::slice::from_ref(change)),
            Event::Snapshot(snapshot) => self.replace(snapshot),
            Event::Heartbeat(heartbeat) if heartbeat.set_version > self.version => {
                Err(ChainError::Gap { expected: self.version, told: heartbeat.set_version })
            }
            Event::Heartbeat(heartbeat) => {
                self.check_not_stale(heartbeat.set_version, &convert::digest(&heartbeat.set_digest, "set_digest")?)
            }
            Event::Records(records) => self.check_records(records),
            Event::LinkRequested(_) | Event::LinkRequestOver(_) | Event::Deleted(_) => Ok(()),
        }
    }

    /// Checks that an update of session records has the same version and sessions as the view.
    fn check_records(&self, records: &pb::Records) -> Result<(), ChainError> {
        if records.set_version != self.version {
            return Err(ChainError::Gap { expected: self.version, told: records.set_version });
        }
        match first_difference(&self.sessions, &seqs_by_id(&records.sessions)?) {
            Some((session, _)) => Err(ChainError::OtherSessions { version: self.version, session }),
            None => Ok(()),
        }
    }

    /// Applies a `ListSessions` reply with [`Self::replace`].
    pub fn list(&mut self, list: &pb::ListSessionsReply) -> Result<(), ChainError> {
        let sessions = list.sessions.clone();
        let set_digest = list.set_digest.clone();
        self.replace(&pb::Snapshot { sessions, set_version: list.set_version, set_digest })
    }

    /// Updates the view from the reply to a `Reconcile` call for it. Fails if the updated view does not match the
    /// reply's version and digest. A DIVERGED reply leaves the view unchanged; call [`Self::adopt`] to accept the
    /// cluster's set.
    pub fn apply_reconcile(&mut self, reply: &pb::ReconcileReply) -> Result<(), ChainError> {
        let digest = convert::digest(&reply.set_digest, "set_digest")?;
        let mut next = self.clone();
        match reply.result.as_ref().ok_or(Invalid("result"))? {
            Reconciled::Diverged(_) => return Ok(()),
            Reconciled::InSync(_) => {}
            Reconciled::Behind(pb::Behind { snapshot: Some(snapshot), .. }) => next.replace(snapshot)?,
            Reconciled::Behind(behind) => next.advance(&behind.changes)?,
        }
        if next.version != reply.set_version {
            return Err(ChainError::Gap { expected: next.version, told: reply.set_version });
        }
        next.check_not_stale(reply.set_version, &digest)?;
        *self = next;
        Ok(())
    }

    /// Replaces the view without verification, for use after a person has reviewed the differences. Fails only if the
    /// snapshot cannot be decoded.
    pub fn adopt(&mut self, snapshot: &pb::Snapshot) -> Decoded<()> {
        let digest = convert::digest(&snapshot.set_digest, "set_digest")?;
        let sessions = seqs_by_id(&snapshot.sessions)?;
        (self.version, self.digest, self.sessions) = (snapshot.set_version, digest, sessions);
        Ok(())
    }

    fn check_not_stale(&self, version: u64, digest: &Digest) -> Result<(), ChainError> {
        if version < self.version {
            return Err(ChainError::WentBack { held: self.version, told: version });
        }
        if version == self.version && *digest != self.digest {
            return Err(ChainError::OtherDigest { version, expected: self.digest, told: *digest });
        }
        Ok(())
    }
}

fn first_difference(a: &BTreeMap<SessionId, u64>, b: &BTreeMap<SessionId, u64>) -> Option<(SessionId, u64)> {
    let only = |x: &BTreeMap<SessionId, u64>, y: &BTreeMap<SessionId, u64>| {
        x.iter().find(|(id, seq)| y.get(*id) != Some(*seq)).map(|(id, seq)| (*id, *seq))
    };
    only(a, b).or_else(|| only(b, a))
}

fn seqs_by_id(sessions: &[pb::SessionRecord]) -> Decoded<BTreeMap<SessionId, u64>> {
    sessions.iter().map(|s| Ok((convert::session_id(&s.session, "session.session")?, s.seq))).collect()
}

fn decode_added(session: &pb::SessionRecord) -> Decoded<(SessionId, u64, PublicKey)> {
    let id = convert::session_id(&session.session, "added.session")?;
    Ok((id, session.seq, convert::device_key(&session.device_key, "added.device_key")?))
}

/// Returns a tombstone's session id, `seq` and end reason. The reason stays a number, so unknown ones hash correctly.
fn decode_ended(tombstone: &pb::Tombstone) -> Decoded<(SessionId, u64, u64)> {
    let session = tombstone.session.as_ref().ok_or(Invalid("ended.session"))?;
    let reason = u64::try_from(tombstone.reason).map_err(|_| Invalid("ended.reason"))?;
    Ok((convert::session_id(&session.session, "ended.session")?, session.seq, reason))
}

#[cfg(test)]
mod tests;
