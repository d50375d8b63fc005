//! The event log and the progress of webhooks.

use kindred_core::account::event_log::{
    AccountEvent, EventBatch, EventKind, EventPage, EventPosition, HeldEvent, HeldSummary, SessionSummary,
    WebhookProgress, Webhooks,
};

use super::Codec;
use crate::proto as pb;

struct_codec! {
    EventPosition = EventPosition { number, wall_ms }
    EventBatch = EventBatch { position, previous, events }
    AccountEvent = AccountEvent { account, sequence, set_version, generation, kind }
    SessionSummary = SessionSummary { id, role, device, joined, lifetime_ms }
    EventPage = EventsAnswer { last, batches }
    WebhookProgress = WebhookProgress {
        version, cursor, saved_wall_ms, oldest_wall_ms, error, faults, held: fields!(last_held, set_aside, is_disabled)
    }
    HeldEvent = HeldEvent(number, record)
}

value_codec!(
    HeldSummary = (u64, u64, bool),
    |held| (held.last_number, held.set_aside, held.is_disabled),
    |stored, _| {
        let mut held = Self::default();
        (held.last_number, held.set_aside, held.is_disabled) = stored;
        Ok(held)
    }
);

oneof_codec! {
    EventKind = account_event::Kind, "kind of an event" {
        AccountRegistered(session),
        AccountDeleted(actor),
        SessionLinked { session, approver } = SessionLinkedEvent,
        SessionEnded { session, reason, actor } = SessionEndedEvent,
        PrimaryReplaced(session),
        RecoveryStarted { recovery, device, end_companions, wait_ms } = RecoveryStartedEvent,
        RecoveryCancelled { recovery, actor } = RecoveryCancelledEvent,
        LinkRequested(requester),
        HandoffStalled { companion, owner } = HandoffStalledEvent,
        AccountLocked(actor),
        AccountUnlocked(actor),
    }
}

map_codec! { Webhooks = Webhook(name, progress) }

value_codec!(Webhooks = pb::Webhooks, |all| pb::Webhooks { endpoints: Codec::to_proto(all) }, |stored, what| {
    Codec::from_proto(stored.endpoints, what)
});
value_codec!(u64 = pb::EventSequence, |sequence| pb::EventSequence { sequence: *sequence }, |stored, _| {
    Ok(stored.sequence)
});
