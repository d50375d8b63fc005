//! Converts the event log to protobuf.

use kindred_core::account::event_log::{AccountEvent, EventKind, SessionSummary};
use kindred_core::crypto::canonical::Canonical;
use kindred_core::handoff::Side;
use kindred_core::id::hex;
use kindred_core::model::{Actor, EndReason};

use super::{device, end_reason, raw, role};
use crate::pb::events::v1 as pb;
use crate::pb::events::v1::event::Kind;
use crate::pb::handoff::v1::Party;

macro_rules! type_names {
    ($($kind:ident = $name:literal,)+) => {
        /// Every result of [`type_name`].
        pub const TYPE_NAMES: &[&str] = &[$($name),+];

        /// The `type` of an event in JSON.
        pub fn type_name(kind: &Kind) -> &'static str {
            match kind {
                $(Kind::$kind(_) => $name,)+
            }
        }
    };
}

type_names! {
    AccountRegistered = "account.registered",
    AccountDeleted = "account.deleted",
    AccountLocked = "account.locked",
    AccountUnlocked = "account.unlocked",
    SessionLinked = "session.linked",
    SessionEnded = "session.ended",
    PrimaryReplaced = "primary.replaced",
    RecoveryStarted = "recovery.started",
    RecoveryCancelled = "recovery.cancelled",
    LinkRequested = "link.requested",
    HandoffStalled = "handoff.stalled",
    Gap = "events.gap",
    FaultStarted = "fault.started",
    FaultUpdated = "fault.updated",
    FaultEnded = "fault.ended",
}

/// Whether a type, or a pattern of types, is about faults. An endpoint gets those events only if it asks for them.
pub fn is_fault_type(name: &str) -> bool {
    name.starts_with("fault")
}

/// Encodes an event of a batch that was written at `wall_ms`.
pub fn event(
    AccountEvent { account, sequence, set_version, generation, kind }: &AccountEvent,
    wall_ms: u64,
) -> pb::Event {
    pb::Event {
        id: id(account.as_bytes(), *sequence, wall_ms),
        account: raw(account.as_bytes()),
        sequence: *sequence,
        wall_ms,
        set_version: *set_version,
        generation: *generation,
        kind: Some(event_kind(kind)),
    }
}

/// Reports events that are missing up to `wall_ms`. `source` tells it from other gaps that end at the same time.
pub fn gap(reason: pb::GapReason, source: &[u8], wall_ms: u64) -> pb::Event {
    let id = id(&[reason.as_str_name().as_bytes(), source].concat(), 0, wall_ms);
    pb::Event { id, wall_ms, kind: Some(Kind::Gap(pb::Gap { reason: reason.into() })), ..Default::default() }
}

/// Reports a change to a fault. `kind` is one of the three variants for faults.
pub fn fault(kind: fn(pb::EventFault) -> Kind, fault: pb::EventFault, sequence: u64, wall_ms: u64) -> pb::Event {
    let id = id(format!("fault/{}", fault.id).as_bytes(), sequence, wall_ms);
    pb::Event { id, sequence, wall_ms, kind: Some(kind(fault)), ..Default::default() }
}

/// The time tells apart the events of two clusters that have the same account.
fn id(subject: &[u8], sequence: u64, wall_ms: u64) -> String {
    let digest = Canonical::new("kindred/event/v1").bytes(subject).u64(sequence).u64(wall_ms).digest();
    format!("evt_{}", hex(&digest.0[..16]))
}

fn event_kind(kind: &EventKind) -> Kind {
    match kind {
        EventKind::AccountRegistered(primary) => Kind::AccountRegistered(summary(primary)),
        EventKind::AccountDeleted(by) => Kind::AccountDeleted(author(by)),
        EventKind::AccountLocked(by) => Kind::AccountLocked(author(by)),
        EventKind::AccountUnlocked(by) => Kind::AccountUnlocked(author(by)),
        EventKind::SessionLinked { session, approver } => Kind::SessionLinked(pb::SessionLinked {
            session: Some(summary(session)),
            approver: approver.map(|approver| raw(approver.as_bytes())).unwrap_or_default(),
        }),
        EventKind::SessionEnded { session, reason, actor } => Kind::SessionEnded(pb::SessionEnded {
            session: Some(summary(session)),
            reason: end_reason(*reason).into(),
            expired: *reason == EndReason::SessionExpired,
            actor: Some(author(actor)),
        }),
        EventKind::PrimaryReplaced(primary) => Kind::PrimaryReplaced(summary(primary)),
        EventKind::RecoveryStarted { recovery, device: new, end_companions, wait_ms } => {
            Kind::RecoveryStarted(pb::RecoveryStarted {
                recovery: raw(recovery.as_bytes()),
                device: Some(device(new)),
                end_companions: *end_companions,
                wait_ms: *wait_ms,
            })
        }
        EventKind::RecoveryCancelled { recovery, actor } => Kind::RecoveryCancelled(pb::RecoveryCancelled {
            recovery: raw(recovery.as_bytes()),
            actor: Some(author(actor)),
        }),
        EventKind::LinkRequested(requester) => Kind::LinkRequested(pb::LinkRequested {
            device: Some(device(&requester.device)),
            location: requester.location.clone(),
        }),
        EventKind::HandoffStalled { companion, owner } => {
            let owner = match owner {
                Side::Source => Party::Source,
                Side::Companion => Party::Companion,
            };
            Kind::HandoffStalled(pb::HandoffStalled { companion: raw(companion.as_bytes()), owner: owner.into() })
        }
    }
}

fn summary(session: &SessionSummary) -> pb::EventSession {
    let id = raw(session.id.as_bytes());
    pb::EventSession {
        id,
        role: role(session.role).into(),
        device: Some(device(&session.device)),
        joined: session.joined,
        lifetime_ms: session.lifetime_ms,
    }
}

fn author(actor: &Actor) -> pb::EventActor {
    let actor = match actor {
        Actor::Session(session) => pb::event_actor::Actor::Session(raw(session.as_bytes())),
        Actor::Operator(name) => pb::event_actor::Actor::Operator(name.clone()),
    };
    pb::EventActor { actor: Some(actor) }
}
