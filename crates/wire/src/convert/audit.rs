//! Converts an account's audit trail (changes other than links and sign-outs) to protobuf.

use kindred_core::model::{Actor, AuditEvent, AuditKind};

use crate::convert::raw;
use crate::pb::session::v1 as session;
use crate::pb::session::v1::record_change::Actor as PbActor;

/// Encodes one entry of an account's audit trail.
pub fn record_change(change: &AuditEvent) -> session::RecordChange {
    let actor = match &change.actor {
        Actor::Session(id) => PbActor::ActorSession(raw(id.as_bytes())),
        Actor::Operator(name) => PbActor::ActorOperator(name.clone()),
    };
    session::RecordChange {
        version: change.version,
        what: change_kind(change.kind).into(),
        recovery: recovery_kind(change.kind).into(),
        session: change.session.as_ref().map(|session| raw(session.as_bytes())).unwrap_or_default(),
        value: change.value,
        actor: Some(actor),
        command: raw(change.command.as_bytes()),
        log_index: change.log_index,
        wall_ms: change.wall_ms,
        policy_version: change.policy_version,
    }
}

fn change_kind(kind: AuditKind) -> session::Changed {
    match kind {
        AuditKind::Locked => session::Changed::Locked,
        AuditKind::Unlocked => session::Changed::Unlocked,
        AuditKind::Limit => session::Changed::Limit,
        AuditKind::Pinned => session::Changed::Pinned,
        AuditKind::Unpinned => session::Changed::Unpinned,
        AuditKind::KeyRotated => session::Changed::KeyRotated,
        AuditKind::IdleWarned => session::Changed::IdleWarned,
        AuditKind::Imported => session::Changed::Imported,
        // Released programs match `Changed` exhaustively, so these have an enum of their own.
        AuditKind::RecoveryStarted
        | AuditKind::RecoveryObjected
        | AuditKind::RecoveryCancelled
        | AuditKind::RecoveryCompleted => session::Changed::Unspecified,
    }
}

fn recovery_kind(kind: AuditKind) -> session::RecoveryChange {
    match kind {
        AuditKind::RecoveryStarted => session::RecoveryChange::Started,
        AuditKind::RecoveryObjected => session::RecoveryChange::Objected,
        AuditKind::RecoveryCancelled => session::RecoveryChange::Cancelled,
        AuditKind::RecoveryCompleted => session::RecoveryChange::Completed,
        _ => session::RecoveryChange::Unspecified,
    }
}
