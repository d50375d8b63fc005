//! Inputs of the state machine: log entries and their commands.

use std::sync::Arc;

use crate::account::access::Login;
use crate::account::account_recovery::AccountRecoveryStep;
use crate::account::event_log::{HeldEvent, WebhookProgress};
use crate::account::join::Join;
use crate::account::permissions::{self, Action};
use crate::account::suspension::SignedUnlink;
use crate::cluster::registry::RegistryStep;
use crate::code::{CodeLookup, MatchNumber};
use crate::crypto::canonical::DeviceProof;
use crate::crypto::region_keys::KeyStep;
use crate::disaster_recovery::repair::Repair;
use crate::handoff::{HandoffStep, Report};
use crate::id::{AccountId, ClaimId, Digest, PublicKey, RegionIndex, RegionKeyId, RequestId, SessionId, TicketId};
use crate::migration::account::MoveStep;
use crate::migration::bundle::Bundle;
use crate::migration::slots::SlotMigrationStep;
use crate::model::{
    Account, Approval, Device, Method, Requester, RequesterContext, Scan, Ticket, TicketOutcome, TicketTerms,
};

/// One Raft log entry: a batch of commands, plus the time and randomness that the proposing leader supplied.
///
/// Shard time advances by `min(elapsed_ms, SHARD_TIME_STEP_MS_MAX)`. A leader's first entry has `elapsed_ms` 0, so time
/// without a leader counts toward no deadline (I18).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    /// Monotonic time since the same leader's previous entry.
    pub elapsed_ms: u64,
    /// The leader's wall clock. It dates sessions, sign-outs and [logins](crate::account::access).
    pub wall_ms: u64,
    /// The wall clock without the forward steps that the leader has seen it take. It ends
    /// [lifetimes](crate::account::lifetime). It is 0 before cluster version 5.
    pub steady_wall_ms: u64,
    /// Seed from which each command's randomness is derived.
    pub entropy: [u8; 32],
    /// Always true, and without effect. The last release reads it.
    pub assigns_status_indexes: bool,
    /// Whether the tickets that this entry opens are compact (`docs/design/pairing.md`). False only in [old
    /// entries](crate::legacy).
    pub is_compact: bool,
    /// How long the entry's [events](crate::account::event_log) are kept. With 0 it has none.
    pub event_retention_ms: u64,
    /// Whether commands follow the rules of [`crate::account::access`]. False only in [old entries](crate::legacy).
    pub has_revocation_rules: bool,
    /// Whether commands follow the rules of [`ClusterVersion::REMOVALS`](crate::cluster::version::ClusterVersion).
    pub has_removal_rules: bool,
    /// Whether locks have events.
    pub has_lock_events: bool,
    /// The commands, in order; at most [`crate::limits::ENTRY_COMMANDS_MAX`].
    pub commands: Vec<Invocation>,
}

/// A command with its idempotency key and authenticated principal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invocation {
    /// Idempotency key, scoped to the command's account or ticket.
    pub request: RequestId,
    /// Linking policy in force at the frontend.
    pub policy_version: u64,
    /// The command's author, as verified by the leader before it proposed.
    pub principal: Principal,
    pub command: Command,
}

/// The authenticated author of a command.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Principal {
    /// The cluster itself (Tick, AckEffects, Expire, Settle, DecideTicket by expiry, Claim, Link).
    Cluster,
    /// A device key without a session (Open, Register, Join, Cancel).
    Key(PublicKey),
    /// A live session of the account, authenticated by its device key.
    Session {
        session: SessionId,
        key: PublicKey,
        /// The epoch that the proof covers.
        auth_epoch: u64,
    },
    /// An operator, by name.
    Operator(String),
    /// The bearer of this session's token, verified by the frontend. It may only end that session or record its gateway
    /// connection (I11).
    Token(SessionId),
}

impl Principal {
    /// The device key that signed the command, if one did.
    pub fn key(&self) -> Option<&PublicKey> {
        match self {
            Self::Key(key) | Self::Session { key, .. } => Some(key),
            Self::Cluster | Self::Operator(_) | Self::Token(_) => None,
        }
    }
}

/// Everything that can change a shard. Each command has a row in [`crate::state_machine::properties`].
#[derive(Clone, Debug, PartialEq, Eq)]
#[allow(clippy::large_enum_variant)] // values are short-lived
pub enum Command {
    /// Directory shard: reserves an account id. The first claim wins until its account is deleted; repeating it
    /// returns the same reply.
    Claim { account: AccountId, claim: ClaimId, home: RegionIndex },
    /// Directory shard: records that the account exists in its home region.
    ConfirmClaim { account: AccountId, claim: ClaimId, home_epoch: u64 },
    /// Creates the account and its primary session.
    Register {
        account: AccountId,
        claim: ClaimId,
        home: RegionIndex,
        device_key: PublicKey,
        device: Device,
        login: Login,
    },
    /// Changes the companion limit.
    SetLimit { account: AccountId, limit: u32 },
    /// Opens a ticket. The leader sets `key` to the ticket key from which the refs, code and watch secret are derived;
    /// it is `None` in older entries. `terms` is `None` at cluster version 1. For a CODE ticket with terms, the leader
    /// also sets `code_digest` ([`crate::code::Code::lookup_digest`]), as it does for every unbound code.
    Open {
        ticket: TicketId,
        device_key: PublicKey,
        method: Method,
        requester: Requester,
        key: Option<RegionKeyId>,
        terms: Option<TicketTerms>,
        code_digest: Option<Digest>,
        context: Option<Box<RequesterContext>>,
        session_lifetime_ms: u64,
    },
    /// Binds a ticket to the scanning account.
    Scan { ticket: TicketId, scan: Scan },
    /// Records the approval and sets [`crate::state::Timer::Saga`], so that the ticket's shard leader
    /// completes the link if the frontend dies. `number` is the match number that the owner confirmed; see
    /// [`crate::model::Ticket::needs_number_match`].
    Approve {
        ticket: TicketId,
        approval: Approval,
        envelope: Vec<u8>,
        number: Option<MatchNumber>,
        session_lifetime_ms: u64,
    },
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
    /// has been rotated. `companions_max` is the limit in the ticket's terms.
    Link {
        ticket: TicketId,
        device_key: PublicKey,
        device: Device,
        approval: Approval,
        approver_key: Option<PublicKey>,
        companions_max: Option<u32>,
        session_lifetime_ms: u64,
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
    RotateDeviceKey { account: AccountId, session: SessionId, device_key: PublicKey },
    /// Replaces the primary and raises `auth_epoch`. `ends` must list, in `seq` order, the current primary (if any)
    /// and, unless they are kept, all companions.
    ReplacePrimary {
        account: AccountId,
        device_key: PublicKey,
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
    /// Account's shard: makes an open CODE ticket the account's latest, unless that one has been typed. With `lookup`,
    /// also indexes the ticket by its code.
    AttachCode { account: AccountId, ticket: TicketId, requester: Requester, lookup: Option<CodeLookup> },
    /// Account's shard: the ticket's code was typed, so no newer code may replace it.
    HoldCode { account: AccountId, ticket: TicketId },
    /// Account's shard: the ticket was approved or closed and accepts no more codes.
    DetachCode { account: AccountId, ticket: TicketId },
    /// Operator: imports an account, unless one with that id exists.
    Install { bundle: Box<Bundle>, claim: ClaimId, home: RegionIndex },
    /// Metadata shard: changes the region keys.
    RegionKeys(KeyStep),
    /// Records recent activity of these sessions.
    Touch { seen: Vec<(AccountId, SessionId)> },
    /// Operator: issues the idle warnings and expiries that are due for these sessions.
    Sweep { sessions: Vec<(AccountId, SessionId)> },
    /// Records the gateway through which the session's device is connected. `continues` is the number of the connection
    /// being resumed, or 0 for a new connection, which replaces any existing one.
    Connect { account: AccountId, session: SessionId, gateway: String, continues: u64 },
    /// Metadata shard: changes the node registry or shard placement.
    Registry(RegistryStep),
    /// Repairs state that a disaster recovery lost ([`crate::disaster_recovery::repair`]).
    Repair(Repair),
    /// Operator: starts migrating the account to another home region ([`crate::migration::account`]).
    MoveHome { account: AccountId, to: RegionIndex },
    /// One step of an account migration.
    Move(MoveStep),
    /// Outside the home region, while that is unreachable: stores the primary's unlink and denies the session until the
    /// home region decides. `key` is the primary's device key as the frontend read it.
    Suspend { account: AccountId, session: SessionId, key: PublicKey, unlink: SignedUnlink },
    /// Resolves the suspension stored under `request` with the home region's decision.
    Lift { account: AccountId, session: SessionId, request: RequestId, has_ended: bool },
    /// One step of a split or merge.
    Transfer(SlotMigrationStep),
    /// Begins, skips or fails the history handoff to `companion` ([`crate::handoff`]).
    Handoff { account: AccountId, companion: SessionId, step: HandoffStep },
    /// Records heartbeats and progress of handoffs. The acknowledgement of the last chunk completes a handoff.
    ReportHandoffs(Vec<Report>),
    /// One step of replacing the primary without its key ([`crate::account::account_recovery`]).
    AccountRecovery { account: AccountId, step: AccountRecoveryStep },
    /// Ends the primary of `set_version` and, with `end_companions`, all other sessions. Raises `auth_epoch`. Unless
    /// `keeps_wait` is set, the next account recovery completes without a wait.
    SignOutPrimary { account: AccountId, end_companions: bool, set_version: u64, keeps_wait: bool },
    /// Metadata shard: stores an endpoint's progress, if its version follows the stored one.
    SaveWebhook { name: String, progress: WebhookProgress },
    /// Like SaveWebhook, and also adds, replaces or removes held events.
    HoldEvents { name: String, progress: WebhookProgress, events: Vec<HeldEvent> },
    /// Operator: voids the id's earlier logins and cancels its recovery. With `end_companions`, it also ends those of
    /// `set_version` and raises `auth_epoch`. The id needs no account, but this region must be its home.
    RevokeAccess { account: AccountId, end_companions: bool, set_version: u64 },
    /// Directory shard: voids the earlier logins of an id, or returns its entry if it has been claimed.
    RevokeUnclaimed { account: AccountId },
    /// Adds a companion for a login, and creates the account if the id has none. Idempotent by device key: a key that
    /// has had a session gets that session, its tombstone or its stub.
    Join(Box<Join>),
    /// Operator: sets the owner's name. An empty one removes it.
    SetName { account: AccountId, name: String },
    /// Stores an unscanned QR ticket that the leader has held in memory, unless one with its id is stored (I57).
    StoreTicket(Arc<Ticket>),
}

/// Why an approved ticket must not be linked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Decision {
    Cancelled,
    Expired,
}

/// A command with the evidence that the leader checks before proposing it. Proofs are not written to the log; an
/// approval's signature is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Submission {
    /// Unrelated to an approval's envelope. The field keeps its name because releases have published it.
    pub envelope: Invocation,
    /// The device's signature over the request; `None` if no device signed it.
    pub proof: Option<DeviceProof>,
    /// For ReplacePrimary and RotateDeviceKey: proof of possession of the new key. It names the account and no session.
    pub possession: Option<DeviceProof>,
    /// For Scan: the ref from the QR code. For ScanCode: the typed letters. For Open: the location that the device
    /// signed, if a gateway replaced it.
    pub reference: Option<Vec<u8>>,
    /// The shard drops the submission if it has not proposed it within this time.
    pub propose_within_ms: u64,
}

/// Builds the Suspend command if, in the last known state of `account`, the signer is the primary and may end the
/// session. The home region later checks the unlink against the current state.
pub fn suspend_command(account: &Account, session: &SessionId, proof: &DeviceProof, now_ms: u64) -> Option<Command> {
    let unlink = SignedUnlink::new(proof)?;
    let live = |id: &SessionId| account.sessions.iter().find(|session| session.id == *id);
    let actor = live(&unlink.signer)?;
    let target = live(session)?;
    // The home region would reject an older epoch too. A newer one may be current.
    if proof.account.as_ref() != Some(&account.id) || unlink.auth_epoch < account.auth_epoch {
        return None;
    }
    permissions::authorize(account, Action::Suspend, Some(actor), Some(target), now_ms).ok()?;
    Some(Command::Suspend { account: account.id.clone(), session: *session, key: actor.device_key, unlink })
}
