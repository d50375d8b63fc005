//! Repairs the sign-outs that a disaster recovery lost ([`crate::disaster_recovery::incarnation`]).
//!
//! ```text
//!   gateway replays revocations ─► Record ─► session is live ─► Revoke, with a tombstone
//!                                         └► otherwise ───────► Publish to all gateways
//! ```
//!
//! **Invariant:** no live session is published as revoked.

use crate::id::{AccountId, PublicKey, SessionId};
use crate::model::Stub;

/// One repair step. All are idempotent.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Repair {
    /// Records revocations that a gateway had received; at most [`crate::limits::REMINDERS_MAX`].
    Record(Vec<Stub>),
    /// Ends those of `sessions` that are still live although [`Self::Record`] stored their revocation.
    Revoke {
        /// The reporting gateway's name, from its certificate.
        gateway: String,
        /// The sessions to end; at most [`crate::limits::REMINDERS_MAX`].
        sessions: Vec<(AccountId, SessionId)>,
    },
    /// Publishes recorded revocations to gateways, once none of the sessions is live; at most
    /// [`crate::limits::REMINDERS_MAX`].
    Publish(Vec<SessionId>),
    /// Restores a lost session from its token. No node of this release proposes it: it exists only to apply stored
    /// entries and those of 0.4.0 nodes, so its effect must not change.
    Readmit(Box<LostSession>),
    /// Publishes a [token floor](crate::model::TokenFloor) for an account that may have been lost whole.
    RequireRenewal(AccountId),
}

/// A session as described by its token.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LostSession {
    pub account: AccountId,
    pub session: SessionId,
    pub device_key: PublicKey,
    pub key_generation: u64,
    pub platform: String,
    /// The account's set_version when the token was signed.
    pub set_version: u64,
}
