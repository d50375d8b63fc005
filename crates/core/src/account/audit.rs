//! An account's audit trail: locks, limit changes, pins, key rotations and other non-membership changes. Links and
//! sign-outs are recorded as [`SetChange`](crate::model::SetChange)s instead.
//!
//! The trail is stored in the account record, so it is read and deleted with it. Activity and gateway connections are
//! left out, because they are automatic and frequent.

use crate::id::{RequestId, SessionId};
use crate::limits::RECORD_CHANGES_KEPT;
use crate::model::{Account, Actor};

/// One non-membership change of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// The account's `record_version` after the change.
    pub version: u64,
    pub kind: AuditKind,
    /// `None` if the change concerns the whole account.
    pub session: Option<SessionId>,
    /// The new companion limit, key generation or warning number, depending on `kind`; otherwise 0.
    pub value: u64,
    pub actor: Actor,
    pub command: RequestId,
    /// Log index in the account's shard.
    pub log_index: u64,
    /// The leader's wall clock. Informational only.
    pub wall_ms: u64,
    pub policy_version: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditKind {
    Locked,
    Unlocked,
    /// The companion limit changed.
    Limit,
    Pinned,
    Unpinned,
    KeyRotated,
    /// The owner was warned that the session is idle.
    IdleWarned,
    /// The account was imported from another cluster. Its earlier audit trail is not kept.
    Imported,
}

impl Account {
    /// Appends an event and drops the oldest ones beyond [`RECORD_CHANGES_KEPT`].
    pub(crate) fn push_audit_event(&mut self, change: AuditEvent) {
        self.audit_trail.push(change);
        let old = self.audit_trail.len().saturating_sub(RECORD_CHANGES_KEPT);
        self.audit_trail.drain(..old);
    }
}

/// Whether `after` is `before` plus at most one event of this `version`, less any oldest events dropped for space.
pub(crate) fn is_append_only(before: &[AuditEvent], after: &[AuditEvent], version: u64) -> bool {
    let (new, kept) = match after.split_last() {
        Some((latest, kept)) if latest.version == version => (1, kept),
        _ => (0, after),
    };
    before.ends_with(kept) && kept.len() + new >= before.len().min(RECORD_CHANGES_KEPT)
}
