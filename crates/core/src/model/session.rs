//! Sessions, and the records that remain when they end.

use crate::id::{AccountId, Digest, PublicKey, RegionIndex, RequestId, SessionId, TicketId};
use crate::limits;

/// Role of a device in its account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// The device that owns the account.
    Primary,
    /// A linked device.
    Companion,
}

/// A device's self-reported description.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Device {
    /// Kind of app, for example `web`, `desktop`, `android`.
    pub platform: String,
    /// Version of the app.
    pub app_version: String,
    /// Opaque name shown to the owner.
    pub display_name: Vec<u8>,
}

/// One device's live membership in an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Session {
    /// The session's id, which is never reused.
    pub id: SessionId,
    /// Sequence number within the account, never reused.
    pub seq: u64,
    pub device_key: PublicKey,
    pub role: Role,
    pub device: Device,
    /// Shard time of the link.
    pub linked_at_ms: u64,
    /// The leader's wall clock at the link.
    pub linked_wall_ms: u64,
    /// The session that approved this one. From cluster version 5, a primary has one if its predecessor handed over.
    pub linked_by: Option<SessionId>,
    /// The ticket that linked it; `None` for the primary and after a Join.
    pub ticket: Option<TicketId>,
    /// Linking policy in force at the link.
    pub policy_version: u64,
    /// Version of the device key. Starts at 1 and rises with each key rotation.
    pub key_generation: u64,
    /// Version of this record, raised by every change to it.
    pub record_version: u64,
    /// Until this shard time the session may end only itself, and approve nobody (I20); 0 for the primary.
    pub quarantine_until_ms: u64,
    /// If set, other companions cannot end the session.
    pub pinned: bool,
    pub activity: Activity,
    /// Index in its shard's status lists (`docs/reference/tokens.md`), never reused; 0 if it has none.
    pub status_index: u64,
    /// The device's latest gateway connection; `None` if no gateway has reported one.
    pub connection: Option<Connection>,
    /// Whether the device [joined](crate::account::join) by a login.
    pub joined: bool,
    /// The [lifetime](crate::account::lifetime) that the session was given; 0 for no limit.
    pub lifetime_ms: u64,
    /// Shard time at which that ends; 0 for no limit. It is not derived from `linked_at_ms`, which a move to a younger
    /// shard clamps.
    pub expires_at_ms: u64,
}

impl Session {
    /// Number of its latest connection; 0 if there was none.
    pub fn connection_number(&self) -> u64 {
        self.connection.as_ref().map_or(0, |connection| connection.number)
    }

    /// Whether a pairing created it.
    pub(crate) fn is_paired(&self) -> bool {
        self.role == Role::Companion && self.linked_by.is_some()
    }
}

/// A device's connection to a gateway. A session has one at a time; replacing it does not end the session (I21).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// Incremented by each connection, starting at 1.
    pub number: u64,
    /// Number of the connection that this one resumed; 0 if it resumed none.
    pub continues: u64,
    /// The gateway's self-reported name.
    pub gateway: String,
    /// The leader's wall clock at connection. Informational only.
    pub since_wall_ms: u64,
}

/// Why a session ended. There is deliberately no "unknown" reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndReason {
    UserUnlinkedFromPrimary,
    UserUnlinkedFromSibling,
    SelfLogout,
    /// A session signed all others out.
    LogoutOthers,
    /// A replacing link named it in its approval.
    ReplacedByLink,
    AdminRevoked,
    /// The primary was replaced. Companions end with it if the owner chose so.
    PrimaryReplaced,
    AccountDeleted,
    /// An operator reported it, or the session that approved it, as compromised.
    CredentialCompromised,
    /// The companion stayed idle after its owner was warned.
    CompanionIdle,
    /// Its lifetime has passed. The public enum is closed, so clients and the set digest see a `SelfLogout`.
    SessionExpired,
}

impl EndReason {
    pub const ALL: [Self; 11] = [
        Self::UserUnlinkedFromPrimary,
        Self::UserUnlinkedFromSibling,
        Self::SelfLogout,
        Self::LogoutOthers,
        Self::ReplacedByLink,
        Self::AdminRevoked,
        Self::PrimaryReplaced,
        Self::AccountDeleted,
        Self::CredentialCompromised,
        Self::CompanionIdle,
        Self::SessionExpired,
    ];
}

/// The authenticated author of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Actor {
    /// A session of the account, authenticated by its device key.
    Session(SessionId),
    /// An operator, authenticated by certificate.
    Operator(String),
}

/// Immutable record of how and why a session ended (I3).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Tombstone {
    /// The session's last record.
    pub session: Session,
    pub reason: EndReason,
    pub actor: Actor,
    /// Request id of the command that ended it.
    pub command: RequestId,
    /// Log index in the account's shard.
    pub log_index: u64,
    /// set_version after the change.
    pub set_version: u64,
    /// Shard time of the end.
    pub at_ms: u64,
    /// The leader's wall clock at the end. Informational only.
    pub wall_ms: u64,
    /// The account's home region at the time.
    pub region: RegionIndex,
    pub policy_version: u64,
}

/// The permanent remainder of a tombstone, after 90 days or on account deletion. It keeps "signed out" from turning
/// into "unknown" and holds no personal data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stub {
    pub session: SessionId,
    pub seq: u64,
    pub reason: EndReason,
    /// Log index in the account's shard.
    pub log_index: u64,
    pub status_index: u64,
}

impl From<&Tombstone> for Stub {
    fn from(tombstone: &Tombstone) -> Self {
        let Tombstone { session, reason, log_index, .. } = tombstone;
        let Session { id, seq, status_index, .. } = *session;
        Self { session: id, seq, reason: *reason, log_index: *log_index, status_index }
    }
}

/// The revocations and suspensions of one log entry, for gateways that verify tokens locally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RevocationBatch {
    /// Log index of the previous batch; 0 if there is none.
    pub previous: u64,
    /// Shard time of the entry.
    pub at_ms: u64,
    /// Ended sessions, in order.
    pub sessions: Vec<Stub>,
    /// Status-list indexes of sessions that ended after migrating away from this shard.
    pub status_indexes: Vec<u64>,
    pub notices: Vec<SuspensionNotice>,
    pub token_floors: Vec<TokenFloor>,
    pub key_floors: Vec<KeyFloor>,
}

impl RevocationBatch {
    pub fn count(&self) -> usize {
        let floors = self.token_floors.len() + self.key_floors.len();
        self.sessions.len() + self.status_indexes.len() + self.notices.len() + floors
    }
}

/// One membership change, kept for watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetChange {
    /// set_version after the change.
    pub version: u64,
    pub digest: Digest,
    pub added: Vec<Session>,
    pub ended: Vec<Tombstone>,
    pub command: RequestId,
    /// Log index in the account's shard.
    pub log_index: u64,
    /// The leader's wall clock. Informational only.
    pub wall_ms: u64,
}

/// When a session was last seen, and the idle warnings issued since.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Activity {
    /// When the session was last seen, on the idle clock, to within one day.
    pub seen_ms: u64,
    /// When the session was last seen, on the leader's wall clock. Informational only.
    pub seen_wall_ms: u64,
    /// Warnings since it was last seen.
    pub warnings: u8,
    /// Time of the last warning, on the idle clock.
    pub warned_ms: u64,
}

/// A suspension as published to gateways.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SuspensionNotice {
    pub session: SessionId,
    /// Shard time at which the suspension began.
    pub since_ms: u64,
    /// Shard time at which the notice expires unless renewed; 0 if the suspension is lifted.
    pub until_ms: u64,
}

/// The name of the first field of `device` that exceeds its limit.
pub(crate) fn oversized_field(device: &Device) -> Option<&'static str> {
    if device.platform.len() > limits::LABEL_BYTES_MAX {
        Some("platform")
    } else if device.app_version.len() > limits::LABEL_BYTES_MAX {
        Some("app_version")
    } else if device.display_name.len() > limits::DISPLAY_NAME_BYTES_MAX {
        Some("display_name")
    } else {
        None
    }
}

/// Tells verifiers that the session's tokens from before `key_generation` are bound to a key that it has replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyFloor {
    pub session: SessionId,
    pub key_generation: u64,
}

/// Tells verifiers that the account's tokens from before `auth_epoch` must be renewed. The renewal then decides whether
/// a device keeps its access, so a floor ends no session and never has to be lifted.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct TokenFloor {
    pub account: AccountId,
    pub auth_epoch: u64,
    /// The cause is a lock. Otherwise it is a sign-out that may concern sessions which a disaster recovery has lost.
    pub is_lock: bool,
}
