//! Compares a client's view of a session set with the stored set. Read-only: a wrong view never changes the state.

use crate::account::set_digest;
use crate::id::{Digest, SessionId};
use crate::model::{Account, Session, SetChange, Stub, Tombstone};
use crate::state::{Key, ReadError, Record, View, changes};

/// The session set that a client claims to have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientView {
    /// The set_version that the view belongs to.
    pub set_version: u64,
    /// The set at that version.
    pub set: Set,
}

/// A session set, as a digest or a list.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Set {
    /// The set digest.
    Digest(Digest),
    /// Session ids with their sequence numbers; at most [`crate::limits::VIEW_SESSIONS_MAX`].
    Sessions(Vec<(SessionId, u64)>),
}

/// Result of the comparison.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The view matches the current set.
    InSync,
    /// The view matches an earlier set.
    Behind {
        /// The consecutive changes since then; empty if they are no longer retained.
        changes: Vec<SetChange>,
        /// Tombstones of the view's sessions that have ended since. Only for [`Set::Sessions`].
        ended: Vec<Tombstone>,
        /// Stubs of the view's sessions that ended so long ago that their tombstones are gone.
        stubs: Vec<Stub>,
    },
    /// The view matches no version of the set.
    Diverged(Differences),
}

/// How a diverged view differs from the set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Differences {
    /// Sessions in the view that are not live under that sequence number.
    pub unexpected: Vec<UnexpectedSession>,
    /// Live sessions that the view lacks. Only for [`Set::Sessions`].
    pub missing: Vec<SessionId>,
    /// If the view's digest or version is wrong: the nearest version that could be compared, and its actual digest.
    pub digest: Option<(u64, Digest)>,
}

/// A session that is in the view but not in the set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UnexpectedSession {
    /// The id in the view.
    pub session: SessionId,
    /// The sequence number in the view.
    pub seq: u64,
    /// What the account has stored about this session.
    pub state: StoredState,
}

/// The stored state of an [`UnexpectedSession`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum StoredState {
    /// The session has ended.
    Ended(Box<Tombstone>),
    /// The session ended long ago; only its stub remains.
    EndedBefore(Stub),
    /// The session is live under another sequence number.
    OtherSeq(u64),
    /// The account has no record of the session. Must never be treated as a sign-out.
    Unknown,
}

pub(crate) fn compare(view: &dyn View, account: &Account, claimed: &ClientView) -> Result<Verdict, ReadError> {
    match &claimed.set {
        Set::Digest(digest) => by_digest(view, account, claimed.set_version, digest),
        Set::Sessions(sessions) => by_list(view, account, claimed.set_version, sessions),
    }
}

fn by_digest(view: &dyn View, account: &Account, version: u64, claimed: &Digest) -> Result<Verdict, ReadError> {
    let differs = |at: u64, digest: &Digest| {
        Verdict::Diverged(Differences { digest: Some((at, *digest)), ..Differences::default() })
    };
    if version >= account.set_version {
        let same = version == account.set_version && *claimed == account.set_digest;
        return Ok(if same { Verdict::InSync } else { differs(account.set_version, &account.set_digest) });
    }
    // A view of the deleted account does not lead to the first change of the next one with its id.
    let is_of_deleted = account.claim.deleted_version() == Some(version) && *claimed != set_digest::empty(&account.id);
    let changes = if is_of_deleted { Vec::new() } else { changes(view, account, version)? };
    if let Some(first) = changes.first()
        && set_digest::next(claimed, first.version, &first.added, &first.ended) != first.digest
    {
        return Ok(differs(first.version, &first.digest));
    }
    Ok(Verdict::Behind { changes, ended: Vec::new(), stubs: Vec::new() })
}

fn by_list(
    view: &dyn View,
    account: &Account,
    version: u64,
    claimed: &[(SessionId, u64)],
) -> Result<Verdict, ReadError> {
    let live = pairs(account);
    let in_order = sorted(claimed.to_vec());
    if version == account.set_version && in_order == live {
        return Ok(Verdict::InSync);
    }
    let unexpected = unexpected(view, account, claimed)?;
    let is_known = |u: &UnexpectedSession| matches!(u.state, StoredState::Ended(_) | StoredState::EndedBefore(_));
    if version < account.set_version && unexpected.iter().all(is_known) {
        let is_of_deleted = account.claim.deleted_version() >= Some(version);
        let changes = if is_of_deleted { Vec::new() } else { changes(view, account, version)? };
        // Without the changes the old set cannot be rebuilt, so it suffices that every listed session once existed.
        if changes.is_empty() || set_before(account, &changes) == in_order {
            let mut ended = Vec::new();
            let mut stubs = Vec::new();
            for known in unexpected {
                match known.state {
                    StoredState::Ended(tombstone) => ended.push(*tombstone),
                    StoredState::EndedBefore(stub) => stubs.push(stub),
                    StoredState::OtherSeq(_) | StoredState::Unknown => {}
                }
            }
            return Ok(Verdict::Behind { changes, ended, stubs });
        }
    }
    let missing = account.sessions.iter().map(|s| s.id).filter(|id| !claimed.iter().any(|(b, _)| b == id));
    let digest = (version > account.set_version).then_some((account.set_version, account.set_digest));
    Ok(Verdict::Diverged(Differences { missing: missing.collect(), unexpected, digest }))
}

/// Live sessions that a list omits, ordered by seq.
pub fn omitted<'a>(account: &'a Account, claimed: &[(SessionId, u64)]) -> Vec<&'a Session> {
    account.live_sessions().filter(|s| !claimed.contains(&(s.id, s.seq))).collect()
}

fn unexpected(
    view: &dyn View,
    account: &Account,
    claimed: &[(SessionId, u64)],
) -> Result<Vec<UnexpectedSession>, ReadError> {
    let mut found = Vec::new();
    for (session, seq) in claimed {
        let state = match account.sessions.iter().find(|s| s.id == *session) {
            Some(live) if live.seq == *seq => continue,
            Some(live) => StoredState::OtherSeq(live.seq),
            None => match view.get(&Key::Tombstone(account.id.clone(), *session))? {
                Some(Record::Tombstone(t)) if t.session.seq == *seq => StoredState::Ended(Box::new(t)),
                _ => match view.get(&Key::Stub(account.id.clone(), *session))? {
                    Some(Record::Stub(stub)) if stub.seq == *seq => StoredState::EndedBefore(stub),
                    _ => StoredState::Unknown,
                },
            },
        };
        found.push(UnexpectedSession { session: *session, seq: *seq, state });
    }
    Ok(found)
}

/// Rebuilds the earlier set by undoing `changes`, which must be the latest ones.
fn set_before(account: &Account, changes: &[SetChange]) -> Vec<(SessionId, u64)> {
    let mut set = pairs(account);
    for change in changes.iter().rev() {
        set.retain(|(id, _)| !change.added.iter().any(|s| s.id == *id));
        set.extend(change.ended.iter().map(|t| (t.session.id, t.session.seq)));
    }
    sorted(set)
}

fn pairs(account: &Account) -> Vec<(SessionId, u64)> {
    sorted(account.live_sessions().map(|s| (s.id, s.seq)).collect())
}

fn sorted(mut pairs: Vec<(SessionId, u64)>) -> Vec<(SessionId, u64)> {
    pairs.sort();
    pairs
}
