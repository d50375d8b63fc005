//! Inputs and outputs of the state machine: log entries, commands, replies, effects, queries and answers.

use crate::account::bundle::{Bundle, ExportPage};
use crate::account::suspension::{SignedUnlink, Suspension};
use crate::cluster::registry::{Registry, RegistryStep};
use crate::cluster::shard_map::ShardMap;
use crate::code::{CodeState, MatchNumber};
use crate::crypto::region_keys::{KeyStep, RegionKeys};
use crate::id::{
    AccountId, ClaimId, DeviceKey, Digest, RegionIndex, RegionKeyId, RequestId, SessionId, ShardId, Signature, TicketId,
};
use crate::migration::account::{MoveStep, Redirect};
use crate::migration::slots::SlotMigrationStep;
use crate::model::{
    Account, Approval, Deletion, Device, DirectoryEntry, Method, Receipt, Rejection, Requester, RevocationBatch, Scan,
    Session, SetChange, Stub, Ticket, TicketOutcome, Tombstone,
};
use crate::reconcile::{ClientView, Verdict};
use crate::recovery::repair::Repair;

/// One Raft log entry: a batch of commands, plus the time and randomness that the proposing leader supplied.
///
/// Shard time advances by `min(elapsed_ms, SHARD_TIME_STEP_MS_MAX)`. A leader's first entry has `elapsed_ms` 0, so time
/// without a leader counts toward no deadline (I18).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Monotonic time since the same leader's previous entry.
    pub elapsed_ms: u64,
    /// The leader's wall clock. Informational only.
    pub wall_ms: u64,
    /// Seed from which each command's randomness is derived.
    pub entropy: [u8; 32],
    /// Whether new sessions get a status-list index. False in entries that predate status lists, which another replica
    /// may have applied with an older release.
    pub assigns_status_indexes: bool,
    /// At most [`crate::limits::ENTRY_COMMANDS_MAX`].
    pub commands: Vec<Envelope>,
}

/// A command with its idempotency key and authenticated principal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    /// Idempotency key within the command's aggregate.
    pub request: RequestId,
    /// Linking policy in force at the frontend.
    pub policy_version: u64,
    /// Verified once, by the leader, before it proposes.
    pub principal: Principal,
    pub command: Command,
}

/// The authenticated author of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// The cluster itself (Tick, AckEffects, Expire, Settle, DecideTicket by expiry, Claim, Link).
    Cluster,
    /// A device key without a session (Open, Register, Cancel).
    Key(DeviceKey),
    /// A live session of the account, authenticated by its device key.
    Session {
        session: SessionId,
        key: DeviceKey,
        /// The epoch that the proof covers.
        auth_epoch: u64,
    },
    /// An operator, by name.
    Operator(String),
    /// The bearer of this session's token, verified by the frontend. It may only end that session or record its gateway
    /// connection (I11).
    Token(SessionId),
}

/// Everything that can change a shard.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, clippy::large_enum_variant)] // values are short-lived
pub enum Command {
    /// Directory shard: reserves an account id. The first claim wins; repeating it returns the same reply.
    Claim { account: AccountId, claim: ClaimId, home: RegionIndex },
    /// Directory shard: records that the account exists in its home region.
    ConfirmClaim { account: AccountId, claim: ClaimId, home_epoch: u64 },
    /// Creates the account and its primary session.
    Register { account: AccountId, claim: ClaimId, home: RegionIndex, device_key: DeviceKey, device: Device },
    /// Changes the companion limit.
    SetLimit { account: AccountId, limit: u32 },
    /// Opens a ticket. The leader sets `key` to the ticket key from which the refs, code and watch secret are derived;
    /// it is `None` in older entries.
    Open { ticket: TicketId, device_key: DeviceKey, method: Method, requester: Requester, key: Option<RegionKeyId> },
    /// Binds a ticket to the scanning account.
    Scan { ticket: TicketId, scan: Scan },
    /// Records the approval and sets [`crate::state_machine::state::Timer::Saga`], so that the ticket's shard leader
    /// completes the link if the frontend dies. `number` is the match number that the owner confirmed; CODE tickets
    /// require it.
    Approve { ticket: TicketId, approval: Approval, envelope: Vec<u8>, number: Option<MatchNumber> },
    /// The owner rejects the link.
    Deny { ticket: TicketId },
    /// The companion abandons the ticket. An APPROVED ticket is left unchanged; it needs DecideTicket.
    Cancel { ticket: TicketId },
    /// Expires those of the listed OPEN and SCANNED tickets whose deadline has passed.
    Expire { tickets: Vec<TicketId> },
    /// Writes the account's decision into the APPROVED ticket.
    Settle { ticket: TicketId, outcome: TicketOutcome },
    /// Adds one session and, for `ApprovalKind::LinkReplacing`, ends the named one. Idempotent by ticket.
    /// `approver_key` is the key that verified the approval (`None` in older entries); the link is refused if that key
    /// has been rotated.
    Link {
        ticket: TicketId,
        device_key: DeviceKey,
        device: Device,
        approval: Approval,
        approver_key: Option<DeviceKey>,
    },
    /// Cancels or expires an approved ticket at the account's shard, unless it already has an outcome.
    DecideTicket { account: AccountId, ticket: TicketId, decision: Decision },
    /// Ends the named session.
    Unlink { account: AccountId, session: SessionId },
    /// Ends all sessions except `keep` and raises `auth_epoch` (I22). `set_version` identifies the sessions to end.
    UnlinkOthers { account: AccountId, keep: SessionId, set_version: u64 },
    /// Operator: ends a session whose device key is compromised.
    Revoke { account: AccountId, session: SessionId },
    /// Locks or unlocks the account. Raises `auth_epoch` and ends no session.
    Lock { account: AccountId, locked: bool },
    /// Pins or unpins a companion.
    Pin { account: AccountId, session: SessionId, pinned: bool },
    /// Replaces a session's device key without changing membership.
    RotateDeviceKey { account: AccountId, session: SessionId, device_key: DeviceKey },
    /// Replaces the primary and raises `auth_epoch`. `ends` must list, in `seq` order, the current primary (if any)
    /// and, unless they are kept, all companions.
    ReplacePrimary {
        account: AccountId,
        device_key: DeviceKey,
        device: Device,
        keep_companions: bool,
        ends: Vec<SessionId>,
    },
    /// Ends all sessions of `set_version` and erases the account. Stubs remain.
    Delete { account: AccountId, set_version: u64 },
    /// Directory shard: records that the account was deleted. Its id stays reserved.
    MarkDeleted { account: AccountId, claim: ClaimId },
    /// Advances shard time and removes expired records.
    Tick,
    /// Removes completed effects from the outbox.
    AckEffects { effects: Vec<u64> },
    /// Binds a CODE ticket to its account if the code was correct, and otherwise counts a failed attempt. The leader
    /// sets `attempt_digest` and `is_correct`, because only it can derive the code.
    ScanCode { ticket: TicketId, scan: Scan, attempt_digest: Digest, is_correct: bool },
    /// Account's shard: registers an open CODE ticket, replacing an older one that has not been scanned.
    AttachCode { account: AccountId, ticket: TicketId, requester: Requester },
    /// Account's shard: the ticket's code was typed, so no newer code may replace it.
    HoldCode { account: AccountId, ticket: TicketId },
    /// Account's shard: the ticket was approved or closed and accepts no more codes.
    DetachCode { account: AccountId, ticket: TicketId },
    /// Operator: imports an account, unless one with that id exists.
    Install { bundle: Box<Bundle>, claim: ClaimId, home: RegionIndex },
    /// Directory shard: changes the region keys.
    RegionKeys(KeyStep),
    /// Records recent activity of these sessions.
    Touch { seen: Vec<(AccountId, SessionId)> },
    /// Operator: issues the idle warnings and expiries that are due for these sessions.
    Sweep { sessions: Vec<(AccountId, SessionId)> },
    /// Records the gateway through which the session's device is connected. `continues` is the number of the connection
    /// being resumed, or 0 for a new connection, which replaces any existing one.
    Connect { account: AccountId, session: SessionId, gateway: String, continues: u64 },
    /// Directory shard: changes the node registry or shard placement.
    Registry(RegistryStep),
    /// Repairs state that a recovery lost ([`crate::recovery::repair`]).
    Recall(Repair),
    /// Operator: starts migrating the account to another home region ([`crate::migration::account`]).
    MoveHome { account: AccountId, to: RegionIndex },
    /// One step of an account migration.
    Move(MoveStep),
    /// Outside the home region, while that is unreachable: stores the primary's unlink and denies the session until the
    /// home region decides. `key` is the primary's device key as the frontend read it.
    Suspend { account: AccountId, session: SessionId, key: DeviceKey, unlink: SignedUnlink },
    /// Resolves the suspension stored under `request` with the home region's decision.
    Lift { account: AccountId, session: SessionId, request: RequestId, has_ended: bool },
    /// One step of a split or merge.
    Transfer(SlotMigrationStep),
}

/// Why an approved ticket must not be linked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Cancelled,
    Expired,
}

/// Result of a successful command.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, clippy::large_enum_variant)] // values are short-lived
pub enum Outcome {
    /// The command has no result value.
    Done,
    /// The current directory entry.
    Claimed(DirectoryEntry),
    Registered {
        session: SessionId,
        set_version: u64,
    },
    /// The ticket after the command.
    Ticket(Box<Ticket>),
    /// The ticket's outcome, as recorded at the account.
    Decided(TicketOutcome),
    Ended(Box<Tombstone>),
    EndedOthers {
        tombstones: Vec<Tombstone>,
        set_version: u64,
        auth_epoch: u64,
    },
    /// The account was imported; `again` if an earlier attempt of the same import had already done it.
    Installed {
        set_version: u64,
        auth_epoch: u64,
        again: bool,
    },
    /// The session ended so long ago that only its stub remains.
    EndedBefore(Stub),
    /// Result of Lock. `set_version` is unchanged.
    Locked {
        locked: bool,
        auth_epoch: u64,
        set_version: u64,
    },
    /// The session's current record.
    Session(Box<Session>),
    /// The session's record after Pin or RotateDeviceKey. `set_version` is unchanged.
    Changed {
        session: Box<Session>,
        set_version: u64,
    },
    /// The new primary and the sessions that ended.
    Replaced {
        session: SessionId,
        tombstones: Vec<Tombstone>,
        set_version: u64,
        auth_epoch: u64,
    },
    /// The account was deleted; `stubs` are the sessions that were live.
    Deleted {
        stubs: Vec<Stub>,
        set_version: u64,
    },
    /// One result per session of the Sweep, in order.
    Swept(Vec<SweepResult>),
    /// The session has been suspended since this shard time.
    Suspended {
        since_ms: u64,
    },
}

/// What a sweep did to one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SweepResult {
    /// Nothing is due, or the session is not live in this shard.
    Nothing,
    /// The owner was warned that the session will expire unless it is used.
    Warned {
        /// Measured on the shard's idle clock.
        ends_in_ms: u64,
    },
    Ended(Box<Tombstone>),
}

pub type Reply = Result<Outcome, Rejection>;

/// Work that the leader performs after apply. It stays in a durable outbox until acknowledged.
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, clippy::large_enum_variant)] // values are short-lived
pub enum Effect {
    /// Account's shard → ticket's shard: write the decision.
    Settle { ticket: TicketId, outcome: TicketOutcome },
    /// Account's shard → directory shard: the account exists.
    ConfirmClaim { account: AccountId, claim: ClaimId, home_epoch: u64 },
    /// Account's shard → directory shard: the account was deleted.
    MarkDeleted { account: AccountId, claim: ClaimId },
    /// Ticket's shard → account's shard, found through the directory shard. Dropped if the account does not exist.
    AttachCode { account: AccountId, ticket: TicketId, requester: Requester },
    /// Routed like [`Self::AttachCode`].
    HoldCode { account: AccountId, ticket: TicketId },
    /// Routed like [`Self::AttachCode`].
    DetachCode { account: AccountId, ticket: TicketId },
    /// Drives the outbound or inbound account migration that has this `home_epoch`.
    MoveHome { account: AccountId, home_epoch: u64 },
    /// Account's shard → its shard in a former home region: see [`MoveStep::RevokeStatusIndexes`], and
    /// [`crate::migration::account::FormerStatusIndex`] for `shard`.
    RevokeStatusIndexes { account: AccountId, home: RegionIndex, shard: Option<ShardId>, status_indexes: Vec<u64> },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboxItem {
    /// Sequence number within the shard.
    pub id: u64,
    /// Earliest shard time at which the leader performs it.
    pub due_ms: u64,
    pub effect: Effect,
}

/// The reply stored under a request id.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdempotencyRecord {
    /// Hash of the command. A different command under the same id gets REQUEST_ID_REUSED.
    pub command_hash: Digest,
    /// Log index of the entry that produced the reply.
    pub log_index: u64,
    /// The shard that `log_index` refers to, if the record was migrated from another one.
    pub shard: Option<ShardId>,
    pub reply: Reply,
}

/// A read of one shard. Unless noted, it returns the [`Answer`] variant of the same name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Query {
    Account(AccountId),
    Session(AccountId, SessionId),
    /// At most [`crate::limits::SESSIONS_PER_QUERY_MAX`].
    Sessions(Vec<(AccountId, SessionId)>),
    /// The live or most recently ended session with this device key. Returns [`Answer::Session`].
    SessionByKey(AccountId, DeviceKey),
    /// Membership changes after the given `set_version`.
    Changes(AccountId, u64),
    Ticket(TicketId),
    Directory(AccountId),
    /// A ticket's outcome, as recorded at the account.
    Outcome(AccountId, TicketId),
    /// Checks whether a nonce is fresh. The id must be that of the queried shard.
    Nonce(ShardId, Vec<u8>),
    /// The account's latest code.
    Code(AccountId),
    /// A page of accounts in id order, starting after the given id.
    Export(Option<AccountId>),
    /// Compares a client's view with the session set.
    Reconcile(AccountId, ClientView),
    RegionKeys,
    /// Revocations after this log index.
    Revoked(u64),
    Registry,
    /// Searches one page of accounts, starting after the given id, for these live sessions.
    FindSessions(Option<AccountId>, Vec<SessionId>),
    /// The account's suspensions, stored in a shard outside its home region.
    Suspensions(AccountId),
    Map,
    /// Signs with an encrypted token key that not every node can decrypt. The leader handles it outside the state
    /// machine and returns [`Answer::Signed`].
    Sign {
        key: RegionKeyId,
        /// The encrypted private key.
        encrypted: Vec<u8>,
        message: Vec<u8>,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionStatus {
    Active(Box<Session>),
    Ended(Box<Tombstone>),
    /// No record of the session. Must never be treated as a sign-out.
    Unknown,
    /// Live, but denied while its account is locked.
    Suspended {
        session: Box<Session>,
        /// Shard time.
        since_ms: u64,
    },
    /// Ended long ago, or when its account was deleted.
    Stub(Stub),
}

/// A [`SessionStatus`] without the session's record, for [`Query::Sessions`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum SessionStatusSummary {
    Active {
        /// Number of the latest connection; 0 if there was none.
        connection: u64,
    },
    Ended(Box<Tombstone>),
    /// No record of the session. Must never be treated as a sign-out.
    Unknown,
    /// Live, but denied while its account is locked.
    Suspended {
        /// Shard time.
        since_ms: u64,
    },
    /// Ended long ago, or when its account was deleted.
    Stub(Stub),
}

/// Result of a [`Query`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(missing_docs, clippy::large_enum_variant)] // values are short-lived
pub enum Answer {
    Account(Option<Box<Account>>),
    /// `set_version` is `None` if the account is not in this shard.
    Session {
        status: SessionStatus,
        set_version: Option<u64>,
    },
    /// Status and `set_version` of each session, in query order.
    Sessions(Vec<(SessionStatusSummary, Option<u64>)>),
    /// The current account and the requested consecutive changes. `changes` is empty if they are no longer retained.
    Changes {
        account: Option<Box<Account>>,
        changes: Vec<SetChange>,
    },
    /// The ticket, with its current ref and watch secret if this replica has its key.
    Ticket(Option<Box<TicketAnswer>>),
    Directory(Option<DirectoryEntry>),
    Outcome(Option<TicketOutcome>),
    /// The account was deleted in this shard.
    Deleted(Deletion),
    /// `next` is the nonce to use next; empty if this replica lacks the region's keys.
    Nonce {
        is_fresh: bool,
        next: Vec<u8>,
    },
    Code(Option<Box<CodeAnswer>>),
    Export(Box<ExportPage>),
    /// `None` if the account is not in this shard.
    Reconcile(Option<Box<Comparison>>),
    /// The keys of all regions. Only the first directory shard has them.
    RegionKeys(RegionKeys),
    /// Revocations in log order. An entry is never split across answers.
    Revoked {
        /// Log index of the shard's latest revocation; 0 if there is none. If it is beyond `entries`, more follow. If
        /// it is beyond the queried index and `entries` is empty, the revocations are no longer retained.
        last: u64,
        /// Highest status-list index assigned so far.
        last_status_index: u64,
        entries: Vec<(u64, RevocationBatch)>,
    },
    /// Only the first directory shard has the registry.
    Registry(Registry),
    /// The live sessions found, and the last account scanned; `last` is `None` when no accounts remain.
    FindSessions {
        found: Vec<(AccountId, SessionId)>,
        last: Option<AccountId>,
    },
    /// Oldest first.
    Suspensions(Vec<Suspension>),
    /// `None` if this replica cannot decrypt the key.
    Signed(Option<Signature>),
    /// Answers any single-account query if the account is migrating or has migrated.
    Redirect(Redirect),
    /// The latest shard map in this shard's log, if any.
    Map(Option<Box<ShardMap>>),
    /// Answers any query for a slot that this shard does not own. The router retries at the owner; clients never see
    /// it.
    WrongShard,
}

/// Result of [`Query::Reconcile`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Comparison {
    pub account: Account,
    pub verdict: Verdict,
}

/// A CODE ticket as known to the account's shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CodeAnswer {
    pub ticket: TicketId,
    pub requester: Requester,
    /// Time since the code was attached.
    pub age_ms: u64,
    /// Upper bound on the time left to type it; 0 once it is closed.
    pub ttl_ms: u64,
    pub state: CodeState,
}

/// A ticket with the values derived from its ticket key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TicketAnswer {
    pub ticket: Ticket,
    /// What the companion displays. QR: the current ref, ticket id ‖ window ‖ MAC (34 bytes). CODE: the code's 8
    /// letters. Empty without the key.
    pub reference: Vec<u8>,
    /// Time until `reference` changes.
    pub reference_ttl_ms: u64,
    /// Time until the ticket expires.
    pub ticket_ttl_ms: u64,
    /// Resumes the watch without a signature, but gives no access to the token or envelope. Zeros without the key.
    pub watch_secret: Digest,
    /// The ticket key has been removed permanently. False if this replica merely lacks the region's keys.
    pub is_keyless: bool,
}

/// A command with the evidence that the leader checks before proposing it. Proofs are not written to the log; an
/// approval's signature is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    pub envelope: Envelope,
    /// `None` for the cluster's own commands.
    pub proof: Option<crate::crypto::canonical::DeviceProof>,
    /// For ReplacePrimary and RotateDeviceKey: proof of possession of the new key. It names the account and no session.
    pub possession: Option<crate::crypto::canonical::DeviceProof>,
    /// For Scan: the ref from the QR code. For ScanCode: the typed letters.
    pub reference: Option<Vec<u8>>,
    /// The shard drops the submission if it has not proposed it within this time.
    pub propose_within_ms: u64,
}

/// A command's reply with the log position that produced it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CommitResult {
    pub reply: Reply,
    pub log_index: u64,
    /// The shard that `log_index` refers to; `None` for the shard that received the command.
    pub shard: Option<ShardId>,
    /// Shard time of the reply.
    pub shard_time_ms: u64,
    /// Nonce for the caller's next proof at this shard; empty for the cluster's own commands.
    pub nonce: Vec<u8>,
}

impl Command {
    /// The scope of the command's request id; `None` if its reply is not stored.
    pub fn aggregate(&self) -> Option<Aggregate> {
        match self {
            Self::Claim { .. }
            | Self::ConfirmClaim { .. }
            | Self::MarkDeleted { .. }
            | Self::Tick
            | Self::AckEffects { .. }
            | Self::Expire { .. } => None,
            // Idempotent by ticket: its outcome is retained far longer than a stored reply.
            Self::Link { .. } | Self::DecideTicket { .. } | Self::Settle { .. } => None,
            Self::AttachCode { .. } | Self::HoldCode { .. } | Self::DetachCode { .. } => None,
            // Idempotent by its claim, for as long as the account exists.
            Self::Install { .. } => None,
            // Idempotent by what each step names.
            Self::RegionKeys(_) | Self::Registry(_) | Self::Move(_) | Self::Transfer(_) => None,
            // Repeating a repair has no effect.
            Self::Recall(_) => None,
            // A repeat finds nothing due.
            Self::Touch { .. } | Self::Sweep { .. } => None,
            // Idempotent by session; the request id is reserved for the Unlink in the home region.
            Self::Suspend { .. } | Self::Lift { .. } => None,
            Self::Register { account, .. }
            | Self::SetLimit { account, .. }
            | Self::Unlink { account, .. }
            | Self::UnlinkOthers { account, .. }
            | Self::Revoke { account, .. }
            | Self::Lock { account, .. }
            | Self::Pin { account, .. }
            | Self::RotateDeviceKey { account, .. }
            | Self::ReplacePrimary { account, .. }
            | Self::Delete { account, .. }
            | Self::Connect { account, .. }
            | Self::MoveHome { account, .. } => Some(Aggregate::Account(account.clone())),
            Self::Open { ticket, .. }
            | Self::Scan { ticket, .. }
            | Self::ScanCode { ticket, .. }
            | Self::Approve { ticket, .. }
            | Self::Deny { ticket }
            | Self::Cancel { ticket } => Some(Aggregate::Ticket(*ticket)),
        }
    }
}

/// Scope of request ids, and subject of watches.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Aggregate {
    Account(AccountId),
    Ticket(TicketId),
    /// The shard's revocations. Used only for watches.
    Revoked,
    /// The shard's outbound and inbound account migrations. Used only for watches.
    Moves,
}

/// The receipt, if the ticket was linked.
pub fn receipt_of(outcome: &TicketOutcome) -> Option<&Receipt> {
    match outcome {
        TicketOutcome::Linked(receipt) => Some(receipt),
        _ => None,
    }
}
