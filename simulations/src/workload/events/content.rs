//! Compares a delivered event with the committed one, without the conversions that nodes use.

use std::fmt::Debug;

use kindred_core::account::event_log::{AccountEvent, EventKind, SessionSummary};
use kindred_core::model::{Actor, Device, EndReason};
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::{Event, EventActor, EventSession, event_actor};
use kindred_wire::pb::session::v1 as session;

pub(super) fn is_same(own: &AccountEvent, told: &Event) -> bool {
    let Some(kind) =
        told.kind.as_ref().filter(|_| (own.set_version, own.generation) == (told.set_version, told.generation))
    else {
        return false;
    };
    match (&own.kind, kind) {
        (EventKind::AccountRegistered(own), Kind::AccountRegistered(told))
        | (EventKind::PrimaryReplaced(own), Kind::PrimaryReplaced(told)) => is_session(own, Some(told)),
        (EventKind::AccountDeleted(own), Kind::AccountDeleted(told))
        | (EventKind::AccountLocked(own), Kind::AccountLocked(told))
        | (EventKind::AccountUnlocked(own), Kind::AccountUnlocked(told)) => is_actor(own, Some(told)),
        (EventKind::SessionLinked { session, approver }, Kind::SessionLinked(told)) => {
            is_session(session, told.session.as_ref())
                && approver.as_ref().map_or(&[][..], |id| &id.0) == &told.approver[..]
        }
        (EventKind::SessionEnded { session, reason, actor }, Kind::SessionEnded(told)) => {
            let has_expired = *reason == EndReason::SessionExpired;
            let reason = if has_expired { &EndReason::SelfLogout } else { reason };
            is_session(session, told.session.as_ref())
                && have_one_name(reason, &told.reason())
                && has_expired == told.expired
                && is_actor(actor, told.actor.as_ref())
        }
        (EventKind::RecoveryStarted { recovery, device, end_companions, wait_ms }, Kind::RecoveryStarted(told)) => {
            (&recovery.0[..], *end_companions, *wait_ms) == (&told.recovery[..], told.end_companions, told.wait_ms)
                && is_device(device, told.device.as_ref())
        }
        (EventKind::RecoveryCancelled { recovery, actor }, Kind::RecoveryCancelled(told)) => {
            recovery.0[..] == told.recovery[..] && is_actor(actor, told.actor.as_ref())
        }
        (EventKind::LinkRequested(own), Kind::LinkRequested(told)) => {
            own.location == told.location && is_device(&own.device, told.device.as_ref())
        }
        (EventKind::HandoffStalled { companion, owner }, Kind::HandoffStalled(told)) => {
            companion.0[..] == told.companion[..] && have_one_name(owner, &told.owner())
        }
        _ => false,
    }
}

fn is_session(own: &SessionSummary, told: Option<&EventSession>) -> bool {
    told.is_some_and(|told| {
        own.id.0[..] == told.id[..]
            && have_one_name(&own.role, &told.role())
            && (own.joined, own.lifetime_ms) == (told.joined, told.lifetime_ms)
            && is_device(&own.device, told.device.as_ref())
    })
}

fn is_device(own: &Device, told: Option<&session::Device>) -> bool {
    told.is_some_and(|told| {
        (&own.platform, &own.app_version, &own.display_name[..])
            == (&told.platform, &told.app_version, &told.display_name[..])
    })
}

fn is_actor(own: &Actor, told: Option<&EventActor>) -> bool {
    match (own, told.and_then(|told| told.actor.as_ref())) {
        (Actor::Session(own), Some(event_actor::Actor::Session(told))) => own.0[..] == told[..],
        (Actor::Operator(own), Some(event_actor::Actor::Operator(told))) => own == told,
        _ => false,
    }
}

fn have_one_name(own: &impl Debug, told: &impl Debug) -> bool {
    format!("{own:?}") == format!("{told:?}")
}
