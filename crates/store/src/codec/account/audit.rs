//! An account's audit trail.

use kindred_core::model::{AuditEvent, AuditKind};

use super::model::{actor_from_proto, actor_to_proto};
use crate::codec::Malformed;
use crate::codec::convert::{enum_codec, id, optional_id, raw};
use crate::proto::storage::v1 as pb;

impl From<&AuditEvent> for pb::RecordChange {
    fn from(event: &AuditEvent) -> Self {
        Self {
            version: event.version,
            what: kind_to_proto(event.kind).into(),
            session: event.session.as_ref().map(raw),
            value: event.value,
            actor: Some(actor_to_proto(&event.actor)),
            command: raw(&event.command),
            log_index: event.log_index,
            wall_ms: event.wall_ms,
            policy_version: event.policy_version,
        }
    }
}

impl TryFrom<pb::RecordChange> for AuditEvent {
    type Error = Malformed;
    fn try_from(event: pb::RecordChange) -> Result<Self, Malformed> {
        Ok(Self {
            version: event.version,
            kind: kind_from_proto(event.what)?,
            session: optional_id(event.session.as_ref())?,
            value: event.value,
            actor: actor_from_proto(event.actor, "actor of an audit event")?,
            command: id(&event.command)?,
            log_index: event.log_index,
            wall_ms: event.wall_ms,
            policy_version: event.policy_version,
        })
    }
}

enum_codec! {
    kind_to_proto, kind_from_proto, "kind of an audit event",
    AuditKind = Changed {
        Locked, Unlocked, Limit, Pinned, Unpinned, KeyRotated, IdleWarned, Imported, RecoveryStarted, RecoveryObjected,
        RecoveryCancelled, RecoveryCompleted
    }
}
