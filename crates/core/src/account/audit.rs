//! An account's audit trail: locks, limit changes, pins, key rotations and other non-membership changes. Links and
//! sign-outs are recorded as [`SetChange`](crate::model::SetChange)s instead.
//!
//! The trail is stored in the account record, so it is read and deleted with it. Activity and gateway connections are
//! left out, because they are automatic and frequent.

use crate::limits::RECORD_CHANGES_KEPT;
use crate::model::{Account, AuditEvent};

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
