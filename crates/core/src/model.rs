//! Stored entities: accounts, sessions, tombstones and tickets.

use crate::account::activity::Activity;
use crate::account::audit::AuditEvent;
use crate::account::suspension::SuspensionNotice;
use crate::id::{
    AccountId, ClaimId, DeviceKey, Digest, RegionIndex, RegionKeyId, RequestId, SessionId, Signature, TicketId,
};
use crate::migration::account::{MigrationState, Redirect};

/// An account and its session set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    /// The id chosen by the operator.
    pub id: AccountId,
    /// The home region, which alone accepts the account's commands.
    pub home: RegionIndex,
    /// Fencing token for migrations (I16). Every attempt raises it, including an aborted one.
    pub home_epoch: u64,
    /// Raised by UnlinkOthers and other commands that void earlier approvals (I22).
    pub auth_epoch: u64,
    /// Incremented by each membership change (I5).
    pub set_version: u64,
    /// Hash chain over the membership changes.
    pub set_digest: Digest,
    /// Next session number. Never decreases (I4).
    pub next_session_seq: u64,
    /// Maximum number of live companions.
    pub companion_limit: u32,
    /// The directory claim under which it was registered.
    pub claim: ClaimId,
    /// Shard time of registration.
    pub registered_at_ms: u64,
    /// Live sessions, ordered by seq.
    pub sessions: Vec<Session>,
    /// Shard time at which an operator locked it. A lock ends no session; see [`crate::account::permissions`].
    pub locked_at_ms: Option<u64>,
    /// Raised by every non-membership change, such as a lock, limit, pin or key rotation.
    pub record_version: u64,
    /// State of the current and past migrations.
    pub migration: MigrationState,
    /// Recent non-membership changes, oldest first.
    pub audit_trail: Vec<AuditEvent>,
}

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
    /// Never reused.
    pub id: SessionId,
    /// Sequence number within the account, never reused.
    pub seq: u64,
    /// The installation's public key.
    pub device_key: DeviceKey,
    /// Primary or companion.
    pub role: Role,
    /// The device's self-reported description.
    pub device: Device,
    /// Shard time of the link.
    pub linked_at_ms: u64,
    /// The leader's wall clock at the link. Informational only.
    pub linked_wall_ms: u64,
    /// The session that approved the link; `None` for the primary.
    pub linked_by: Option<SessionId>,
    /// The ticket that linked it; `None` for the primary.
    pub ticket: Option<TicketId>,
    /// Linking policy in force at the link.
    pub policy_version: u64,
    /// Raised by RotateDeviceKey only.
    pub key_generation: u64,
    /// Raised by every change of this record.
    pub record_version: u64,
    /// Until this shard time the session may end only itself (I20); 0 for the primary.
    pub quarantine_until_ms: u64,
    /// If set, other companions cannot end the session.
    pub pinned: bool,
    /// When it was last seen, and the idle warnings since.
    pub activity: Activity,
    /// Index in its shard's status lists (`docs/reference/tokens.md`), never reused; 0 if it has none.
    pub status_index: u64,
    /// The device's latest gateway connection; `None` if no gateway has reported one.
    pub connection: Option<Connection>,
}

impl Session {
    /// Number of its latest connection; 0 if there was none.
    pub fn connection_number(&self) -> u64 {
        self.connection.as_ref().map_or(0, |connection| connection.number)
    }
}

/// A device's connection to a gateway. A session has one at a time; replacing it does not end the session (I21).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Connection {
    /// Incremented by each connection, starting at 1.
    pub number: u64,
    /// Number of the connection that it resumed; 0 for a new one.
    pub continues: u64,
    /// The gateway's self-reported name.
    pub gateway: String,
    /// The leader's wall clock at connection. Informational only.
    pub since_wall_ms: u64,
}

/// Why a session ended. There is deliberately no "unknown" reason.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum EndReason {
    /// The primary unlinked it.
    UserUnlinkedFromPrimary,
    /// Another companion unlinked it.
    UserUnlinkedFromSibling,
    /// It ended itself.
    SelfLogout,
    /// A session signed all others out.
    LogoutOthers,
    /// A replacing link named it in its approval.
    ReplacedByLink,
    /// An operator ended it.
    AdminRevoked,
    /// The primary was replaced. Companions end with it if the owner chose so.
    PrimaryReplaced,
    /// Its account was deleted.
    AccountDeleted,
    /// An operator revoked it because its device key is compromised.
    CredentialCompromised,
    /// It stayed idle after its owner was warned.
    CompanionIdle,
}

impl EndReason {
    /// Every reason.
    pub const ALL: [Self; 10] = [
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
    /// Why it ended.
    pub reason: EndReason,
    /// Who ended it.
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
    /// Policy in force.
    pub policy_version: u64,
}

/// The permanent remainder of a tombstone, after 90 days or on account deletion. It keeps "signed out" from turning
/// into "unknown" and holds no personal data.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Stub {
    /// The session that ended.
    pub session: SessionId,
    /// Its sequence number.
    pub seq: u64,
    /// Why it ended.
    pub reason: EndReason,
    /// Log index in the account's shard.
    pub log_index: u64,
    /// Its status-list index, as in [`Session`].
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
    /// Suspension notices, in order.
    pub notices: Vec<SuspensionNotice>,
}

impl RevocationBatch {
    /// Total number of items in the batch.
    pub fn count(&self) -> usize {
        self.sessions.len() + self.status_indexes.len() + self.notices.len()
    }
}

/// Permanent record of a deleted account. It prevents the id from being registered again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    /// set_version after the deletion.
    pub set_version: u64,
    /// Log index of the deletion.
    pub log_index: u64,
    /// Shard time of the deletion.
    pub at_ms: u64,
}

/// How a ticket reaches the approving device.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Method {
    /// As a QR code with rotating refs.
    Qr,
    /// As a code typed on a device of the named account. The ticket is looked up by account, never by id.
    Code {
        /// The account that the user entered on the companion.
        account: AccountId,
        /// Failed attempts, initially 0. At [`crate::limits::CODE_TRIES_MAX`] the ticket is LOCKED.
        wrong_tries: u8,
    },
}

/// The device requesting a link, shown to the owner before approval.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Requester {
    /// The companion's self-reported description.
    pub device: Device,
    /// Coarse location as seen by the companion's gateway.
    pub location: String,
}

/// A single-use, expiring pairing offer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// See [`TicketId::compose`].
    pub id: TicketId,
    /// The companion's key; everything in the ticket is bound to it.
    pub device_key: DeviceKey,
    /// QR or CODE.
    pub method: Method,
    /// A second account tried to scan it after it was bound. The companion should open a new ticket.
    pub contested: bool,
    /// The request that opened it.
    pub opened_by: RequestId,
    /// Shown before approval.
    pub requester: Requester,
    /// The ticket key from which its refs, code and watch secret are derived. `None` in older tickets.
    pub key: Option<RegionKeyId>,
    /// Shard time of opening.
    pub opened_at_ms: u64,
    /// Shard time at which an OPEN or SCANNED ticket expires.
    pub deadline_ms: u64,
    /// Raised by every change, starting with 1.
    pub version: u64,
    /// Current state.
    pub state: TicketState,
}

/// State of a ticket, with the data that belongs to that state.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // nearly every ticket becomes the largest one
pub enum TicketState {
    /// Waiting for a scan.
    Open,
    /// Bound to an account; waiting for its decision.
    Scanned(Scan),
    /// Approved. Only Settle leaves this state.
    Approved {
        /// The scan that preceded the approval.
        scan: Scan,
        /// The signed approval.
        approval: Approval,
        /// Opaque bytes for the companion.
        envelope: Vec<u8>,
        /// Shard time of the approval.
        approved_at_ms: u64,
        /// The request that approved it; a retry of it gets the receipt.
        approved_by: RequestId,
    },
    /// The account's shard linked it.
    Linked {
        /// The account that the companion joined.
        account: AccountId,
        /// The new session, as committed.
        receipt: Receipt,
        /// Opaque bytes for the companion.
        envelope: Vec<u8>,
    },
    /// The account's shard refused it.
    Refused {
        /// The account that refused it.
        account: AccountId,
        /// Why the link was refused.
        reason: Rejection,
    },
    /// The deadline passed.
    Expired,
    /// The owner rejected it.
    Denied,
    /// The companion abandoned it.
    Cancelled,
    /// Too many wrong codes were typed.
    Locked,
}

/// The approver of a ticket, from a linearizable read in the account's home region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Scan {
    /// The account that scanned.
    pub account: AccountId,
    /// The account's home region, recorded so that the link needs no directory lookup.
    pub home: RegionIndex,
    /// The session that scanned; only it may approve or deny.
    pub approver: SessionId,
    /// The approver's device key at the time of the scan.
    pub approver_key: DeviceKey,
    /// The account's auth_epoch at the time of the scan.
    pub auth_epoch: u64,
    /// Shard time of the scan.
    pub scanned_at_ms: u64,
}

/// What an approval asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApprovalKind {
    /// Add a session.
    Link,
    /// Add a session and end the named one.
    LinkReplacing(SessionId),
}

/// The approver's signed statement; see [`crate::crypto::canonical::approval_bytes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Approval {
    /// Link, or link replacing a named session.
    pub kind: ApprovalKind,
    /// The account to link to.
    pub account: AccountId,
    /// The account's auth_epoch. The approval is void once that changes.
    pub auth_epoch: u64,
    /// The ticket being approved.
    pub ticket: TicketId,
    /// SHA-256 of the companion's device key, as the approver saw it.
    pub device_key_hash: Digest,
    /// The approving session.
    pub approver: SessionId,
    /// SHA-256 of the envelope.
    pub envelope_hash: Digest,
    /// How long the approval is valid after the scan, in the time of the ticket's shard.
    pub lifetime_ms: u64,
    /// Signature by the approver's device key over the other fields and the cluster id.
    pub signature: Signature,
}

/// Result of a link. Every retry returns the same receipt.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Receipt {
    /// The new session.
    pub session: SessionId,
    /// Its sequence number.
    pub seq: u64,
    /// set_version before the link.
    pub version_before: u64,
    /// set_version after the link.
    pub version_after: u64,
    /// Set digest after the link.
    pub digest_after: Digest,
    /// Live sessions before the link, ordered by seq.
    pub sessions_before: Vec<SessionId>,
    /// Live sessions after the link, ordered by seq.
    pub sessions_after: Vec<SessionId>,
    /// Log index at the account's shard.
    pub log_index: u64,
}

/// Final outcome of an approved ticket, decided once in the log of the account's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TicketOutcome {
    /// A session was added.
    Linked(Receipt),
    /// Refused by the account.
    Refused(Rejection),
    /// Cancelled by the companion after the approval and before the link.
    Cancelled,
    /// Not linked in time.
    Expired,
}

/// One membership change, kept for watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SetChange {
    /// set_version after the change.
    pub version: u64,
    /// Set digest after the change.
    pub digest: Digest,
    /// Added sessions.
    pub added: Vec<Session>,
    /// Tombstones of the ended sessions.
    pub ended: Vec<Tombstone>,
    /// Request id of the command.
    pub command: RequestId,
    /// Log index in the account's shard.
    pub log_index: u64,
    /// The leader's wall clock. Informational only.
    pub wall_ms: u64,
}

/// An account's entry in the directory shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    /// The claimed account id.
    pub account: AccountId,
    /// The claim that won.
    pub claim: ClaimId,
    /// The account's home region.
    pub home: RegionIndex,
    /// Progress of the registration.
    pub state: DirectoryState,
}

/// Progress of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryState {
    /// Claimed; the account may not exist yet.
    Claimed,
    /// The account exists in its home region.
    Home {
        /// Fencing token for migrations.
        home_epoch: u64,
    },
    /// The account was deleted. The id stays reserved, and the home region keeps the stubs of its sessions.
    Deleted,
}

/// A business rejection. It is data: replicated, stored and returned to retries like a successful outcome.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Rejection {
    /// The ticket is not in this shard.
    TicketNotFound,
    /// The ticket or its approval has expired.
    TicketExpired,
    /// The companion cancelled it.
    TicketCancelled,
    /// The owner denied it.
    TicketDenied,
    /// The ticket is bound to another account or already consumed.
    TicketAlreadyUsed,
    /// The ticket has not reached the required state, as with an approval before a scan.
    TicketNotReady,
    /// The approval does not verify, or does not cover this ticket, key, envelope or account.
    ApprovalInvalid,
    /// auth_epoch has changed; scan again.
    EpochChanged {
        /// The current epoch.
        auth_epoch: u64,
    },
    /// The account is at its limit. No session is ever evicted (I8).
    CompanionLimitReached {
        /// Number of live companions.
        now: u32,
        /// The account's limit.
        max: u32,
    },
    /// The device key already has a session in the account.
    DeviceKeyAlreadyLinked {
        /// The existing session.
        session: SessionId,
    },
    /// A quarantined session may end only itself (I20).
    QuarantinedActor {
        /// Shard time at which the quarantine ends.
        until_ms: u64,
    },
    /// The permission table ([`crate::account::permissions`]) forbids it.
    CallerNotAllowed,
    /// The proof does not verify, or its session is not live.
    ProofInvalid,
    /// The request id was used with other arguments.
    RequestIdReused,
    /// The account is registered already.
    AccountExists,
    /// The account is not in this shard.
    AccountNotFound,
    /// The account never had the session. For a replacing link: the session is not live.
    SessionUnknown,
    /// The session has ended; the tombstone has the reason.
    SessionEnded(Box<Tombstone>),
    /// set_version differs from the one that the caller expected.
    SetVersionConflict {
        /// The current version.
        current: u64,
    },
    /// The named field is invalid.
    InvalidRequest(&'static str),
    /// The proof verifies, but its nonce is expired or foreign. Never stored: retry with the same request id and the
    /// new nonce.
    NonceStale {
        /// The nonce to sign; empty if the leader lacks the region's key.
        nonce: Vec<u8>,
    },
    /// An operator has locked the account.
    AccountLocked,
    /// A sibling cannot end a pinned session.
    SessionPinned {
        /// The pinned session.
        session: SessionId,
    },
    /// Too many wrong codes were typed.
    TicketLocked,
    /// The typed code is wrong.
    CodeMismatch {
        /// Attempts remaining.
        left: u8,
    },
    /// The approval's match number is missing or wrong.
    StepUpRequired,
    /// Another connection has replaced the one being resumed.
    ConnectionReplaced(Box<Connection>),
    /// The change would leave shards with too few voters.
    TooFewNodes {
        /// Nodes that could still vote.
        left: u32,
        /// Voters required per shard.
        needed: u32,
    },
    /// The account is migrating or has migrated. Never stored: retry with the same request id at the new location.
    AccountElsewhere(Redirect),
    /// The slot is frozen or owned by another shard, or the shard map has changed. Never stored; clients never see it.
    WrongShard,
}
