//! An account's audit trail.

use kindred_core::account::audit::{AuditEvent, AuditKind};

use super::model::{actor_from_proto, actor_to_proto};
use crate::codec::Malformed;
use crate::codec::convert::{id, optional_id, raw};
use crate::proto::storage::v1 as pb;

impl From<&AuditEvent> for pb::RecordChange {
    fn from(change: &AuditEvent) -> Self {
        let what = match change.kind {
            AuditKind::Locked => pb::Changed::Locked,
            AuditKind::Unlocked => pb::Changed::Unlocked,
            AuditKind::Limit => pb::Changed::Limit,
            AuditKind::Pinned => pb::Changed::Pinned,
            AuditKind::Unpinned => pb::Changed::Unpinned,
            AuditKind::KeyRotated => pb::Changed::KeyRotated,
            AuditKind::IdleWarned => pb::Changed::IdleWarned,
            AuditKind::Imported => pb::Changed::Imported,
        };
        Self {
            version: change.version,
            what: what.into(),
            session: change.session.as_ref().map(raw),
            value: change.value,
            actor: Some(actor_to_proto(&change.actor)),
            command: raw(&change.command),
            log_index: change.log_index,
            wall_ms: change.wall_ms,
            policy_version: change.policy_version,
        }
    }
}

impl TryFrom<pb::RecordChange> for AuditEvent {
    type Error = Malformed;
    fn try_from(change: pb::RecordChange) -> Result<Self, Malformed> {
        Ok(Self {
            version: change.version,
            kind: match pb::Changed::try_from(change.what) {
                Ok(pb::Changed::Locked) => AuditKind::Locked,
                Ok(pb::Changed::Unlocked) => AuditKind::Unlocked,
                Ok(pb::Changed::Limit) => AuditKind::Limit,
                Ok(pb::Changed::Pinned) => AuditKind::Pinned,
                Ok(pb::Changed::Unpinned) => AuditKind::Unpinned,
                Ok(pb::Changed::KeyRotated) => AuditKind::KeyRotated,
                Ok(pb::Changed::IdleWarned) => AuditKind::IdleWarned,
                Ok(pb::Changed::Imported) => AuditKind::Imported,
                Ok(pb::Changed::Unspecified) | Err(_) => return Err(Malformed("kind of an audit event")),
            },
            session: optional_id(change.session.as_ref())?,
            value: change.value,
            actor: actor_from_proto(change.actor, "actor of an audit event")?,
            command: id(&change.command)?,
            log_index: change.log_index,
            wall_ms: change.wall_ms,
            policy_version: change.policy_version,
        })
    }
}
