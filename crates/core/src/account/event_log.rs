//! The event log, which tells an app's backend what happened to its accounts. See `docs/reference/backend.md`.
//!
//! The entry that makes a change also writes its events, in batches that form a chain in each shard. A batch stays in
//! the shard that wrote it until it expires, even if its accounts migrate. An account's sequence number migrates with
//! it.
//!
//! **Invariant:** every committed membership change has its events, numbered in the account's order (I42).

use std::collections::BTreeMap;

use crate::account::set_digest;
use crate::crypto::canonical::sha256;
use crate::handoff::Side;
use crate::id::{AccountId, AccountRecoveryId, Digest, SessionId};
use crate::model::{Account, Actor, Device, EndReason, Requester, Role, Session, SetChange};

/// One change to an account, as backends and webhooks receive it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountEvent {
    pub account: AccountId,
    /// Rises by one with each event of the account id, and jumps after a disaster recovery.
    pub sequence: u64,
    /// The account's `set_version` after a membership change; 0 for other events.
    pub set_version: u64,
    /// The account's [generation](Account::generation); `None` before cluster version 4.
    pub generation: Option<u64>,
    pub kind: EventKind,
}

/// What happened to the account, with the details that each kind of event carries.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum EventKind {
    AccountRegistered(SessionSummary),
    AccountDeleted(Actor),
    /// `approver` is `None` for a session that joined, or that a node of 0.4.0 or earlier readmitted.
    SessionLinked {
        session: SessionSummary,
        approver: Option<SessionId>,
    },
    SessionEnded {
        session: SessionSummary,
        reason: EndReason,
        actor: Actor,
    },
    /// The account has this new primary.
    PrimaryReplaced(SessionSummary),
    RecoveryStarted {
        recovery: AccountRecoveryId,
        device: Device,
        end_companions: bool,
        wait_ms: u64,
    },
    RecoveryCancelled {
        recovery: AccountRecoveryId,
        actor: Actor,
    },
    /// Someone has named the account to link a device by typed code.
    LinkRequested(Requester),
    HandoffStalled {
        companion: SessionId,
        owner: Side,
    },
    AccountLocked(Actor),
    AccountUnlocked(Actor),
}

/// What an event says about a session. It has no key, ticket or token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SessionSummary {
    pub id: SessionId,
    pub role: Role,
    pub device: Device,
    pub joined: bool,
    /// 0 for no limit.
    pub lifetime_ms: u64,
}

impl From<&Session> for SessionSummary {
    fn from(session: &Session) -> Self {
        let Session { id, role, joined, lifetime_ms, .. } = *session;
        Self { id, role, device: session.device.clone(), joined, lifetime_ms }
    }
}

/// The events of a change to the account that was `before`: the ended sessions, then the added one.
pub(crate) fn of_change(before: &Account, change: &SetChange) -> impl Iterator<Item = EventKind> {
    let ended = change.ended.iter().map(|tombstone| EventKind::SessionEnded {
        session: (&tombstone.session).into(),
        reason: tombstone.reason,
        actor: tombstone.actor.clone(),
    });
    ended.chain(change.added.iter().map(|added| match added.role {
        Role::Companion => EventKind::SessionLinked { session: added.into(), approver: added.linked_by },
        Role::Primary if before.set_digest == set_digest::empty(&before.id) => {
            EventKind::AccountRegistered(added.into())
        }
        Role::Primary => EventKind::PrimaryReplaced(added.into()),
    }))
}

/// A batch's place in its shard's chain. The default stands for the start of the chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct EventPosition {
    /// Rises by one with each batch, and jumps after a disaster recovery.
    pub number: u64,
    /// The leader's wall clock when the batch was written.
    pub wall_ms: u64,
}

/// Up to [`EVENT_BATCH_MAX`] events of one log entry.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventBatch {
    pub position: EventPosition,
    /// Shows a reader whether it has missed a batch.
    pub previous: EventPosition,
    pub events: Vec<AccountEvent>,
}

/// Where a read of a shard's events begins.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EventsFrom {
    /// After the batch with this number.
    After(u64),
    /// At the first batch that was written at this wall-clock time or later.
    Since(u64),
}

/// The result of one read of a shard's event log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct EventPage {
    /// The shard's latest batch, even if it has expired.
    pub last: EventPosition,
    /// Empty only if no later batch is retained.
    pub batches: Vec<EventBatch>,
}

/// How far each webhook endpoint has received the events, by name. It is one record in the metadata shard.
pub type Webhooks = BTreeMap<String, WebhookProgress>;

/// How far delivery to one webhook endpoint has come. The metadata shard stores it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebhookProgress {
    /// Rises by one with each write, so that a former sender cannot undo a replay.
    pub version: u64,
    /// Every earlier event has been delivered, or is [held](HeldEvent). Only frontends read it.
    pub cursor: Vec<u8>,
    /// The writer's wall clock.
    pub saved_wall_ms: u64,
    /// The time of the oldest undelivered event; 0 if there is none.
    pub oldest_wall_ms: u64,
    /// Why the latest failed delivery failed; empty once no event is waiting to be retried.
    pub error: String,
    /// The default before cluster version 4.
    pub held: HeldSummary,
    /// The faults that have been announced to the endpoint. Only frontends read it. Empty before cluster version 4.
    pub faults: Vec<u8>,
}

impl WebhookProgress {
    /// The bytes of the fields that can be large.
    pub(crate) fn weight(&self) -> usize {
        self.cursor.len() + self.faults.len()
    }
}

/// What an endpoint's progress says about its [held events](HeldEvent).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct HeldSummary {
    /// The highest number that one has had.
    pub last_number: u64,
    /// How many of them the endpoint keeps refusing.
    pub set_aside: u64,
    /// The endpoint has answered that it is gone, so it gets nothing until an operator asks for a retry.
    pub is_disabled: bool,
}

/// The number and the record of an undelivered event that an endpoint's cursor has passed. Only frontends read the
/// record. In a command, an empty one removes the event.
pub type HeldEvent = (u64, Vec<u8>);

/// Stands for an endpoint in the keys of its held events.
pub fn endpoint_digest(name: &str) -> Digest {
    sha256(&[name.as_bytes()])
}
