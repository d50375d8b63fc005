//! Accounts and their directory entries.

use super::{Actor, MigrationState, Role, Session, SharedSession};
use crate::id::{AccountId, AccountRecoveryId, ClaimId, Digest, PublicKey, RegionIndex, RequestId, SessionId};
use crate::model::Device;
use crate::mutant;

/// An account and its session set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Account {
    pub id: AccountId,
    /// The home region, which alone accepts the account's commands.
    pub home: RegionIndex,
    /// Fencing token for migrations (I16). Every attempt raises it, including an aborted one.
    pub home_epoch: u64,
    /// A counter that approvals and proofs sign. Commands such as UnlinkOthers raise it to void earlier ones (I22).
    pub auth_epoch: u64,
    /// Version of the session set, incremented by each membership change (I5).
    pub set_version: u64,
    /// Hash chain over the membership changes.
    pub set_digest: Digest,
    /// Next session number. Never decreases (I4).
    pub next_session_seq: u64,
    pub companion_limit: u32,
    /// The claim that reserved the account's id in the directory shard.
    pub claim: ClaimId,
    /// Shard time of registration.
    pub registered_at_ms: u64,
    /// Live sessions, ordered by seq.
    pub sessions: Vec<SharedSession>,
    /// Shard time at which an operator locked it. A lock ends no session; see [`crate::account::permissions`].
    pub locked_at_ms: Option<u64>,
    /// Raised by every non-membership change, such as a lock, limit, pin or key rotation.
    pub record_version: u64,
    pub migration: MigrationState,
    /// Recent non-membership changes, oldest first.
    pub audit_trail: Vec<AuditEvent>,
    /// The latest account recovery, unless it completed or was cancelled. It may have expired or met an objection; see
    /// [`Account::pending_account_recovery`].
    pub account_recovery: Option<Box<AccountRecovery>>,
    /// SignOutPrimary or Join has left the account without a primary, so an account recovery does not wait.
    pub awaits_primary: bool,
    /// The leader's wall clock at the id's latest [revocation](crate::account::access); 0 if there was none.
    pub logins_revoked_wall_ms: u64,
    /// The owner's [name](crate::account::name); empty if there is none.
    pub name: String,
    /// The leader's wall clock when a session last ended other than by expiry; 0 if none has at cluster version 4.
    pub signed_out_wall_ms: u64,
    /// A join created the account, and it has had no primary since. Unlike `awaits_primary`, this survives a disaster
    /// recovery, after which a user without a phone might have no device left to approve a join.
    pub never_had_primary: bool,
}

impl Account {
    /// The live sessions, ordered by seq.
    pub fn live_sessions(&self) -> impl Iterator<Item = &Session> + Clone {
        self.sessions.iter().map(|session| &**session)
    }

    pub fn primary(&self) -> Option<&Session> {
        self.live_sessions().find(|session| session.role == Role::Primary)
    }

    /// The live session with this id.
    pub fn session(&self, id: &SessionId) -> Option<&Session> {
        self.live_sessions().find(|session| session.id == *id)
    }
}

/// The record of a deleted account. Only a [later account](crate::account::reregistration) of its id replaces it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Deletion {
    pub set_version: u64,
    pub log_index: u64,
    /// Shard time of the deletion.
    pub at_ms: u64,
}

/// An account's entry in the directory shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DirectoryEntry {
    pub account: AccountId,
    /// The claim that reserved the account id.
    pub claim: ClaimId,
    pub home: RegionIndex,
    pub state: DirectoryState,
    /// The leader's wall clock at the last revocation before the id was claimed; 0 if there was none.
    pub logins_revoked_wall_ms: u64,
}

/// Progress of a registration.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DirectoryState {
    /// Claimed; the account may not exist yet.
    Claimed,
    /// The account exists in its home region.
    Home { home_epoch: u64 },
    /// The account was deleted. The id stays reserved, and the home region keeps the stubs of its sessions.
    Deleted,
    /// A disaster recovery gave up the account's shard. The id stays reserved; only an import can bring the account
    /// back.
    Lost,
    /// The entry holds only a revocation, and its claim and home region mean nothing. Queries do not return it.
    Unclaimed,
}

/// One non-membership change of an account.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AuditEvent {
    /// The account's `record_version` after the change.
    pub version: u64,
    pub kind: AuditKind,
    /// The affected session; `None` if the change concerns the whole account.
    pub session: Option<SessionId>,
    /// The new companion limit, key generation, warning number or waiting period, depending on `kind`; otherwise 0.
    pub value: u64,
    pub actor: Actor,
    pub command: RequestId,
    /// Log index in the account's shard.
    pub log_index: u64,
    /// The leader's wall clock. Informational only.
    pub wall_ms: u64,
    pub policy_version: u64,
}

/// The kind of an entry in an account's audit trail, which has the changes other than links and sign-outs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AuditKind {
    Locked,
    Unlocked,
    /// The companion limit changed.
    Limit,
    Pinned,
    Unpinned,
    KeyRotated,
    /// The owner was warned that the session is idle.
    IdleWarned,
    /// The account was imported from another cluster. Its earlier audit trail is not kept.
    Imported,
    /// An account recovery started. The value is its waiting period in ms. An approval restarts it with none.
    RecoveryStarted,
    RecoveryObjected,
    /// A lock, a change of primary or a removal of access ended the pending account recovery.
    RecoveryCancelled,
    RecoveryCompleted,
}

/// Whether a migration blocks this read or write.
pub(crate) fn is_blocked(account: &Account, is_write: bool) -> bool {
    let outbound = account.migration.outbound.as_ref();
    mutant!(let outbound = crate::mutants::move_copies_before_freeze(outbound));
    outbound.is_some_and(|outbound| is_write || outbound.is_fenced)
}

/// A request to replace the primary without its key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AccountRecovery {
    pub id: AccountRecoveryId,
    /// Key of the new primary.
    pub device_key: PublicKey,
    pub device: Device,
    pub end_companions: bool,
    /// The leader's wall clock at the start. Informational only.
    pub started_wall_ms: u64,
    /// Shard time at which the waiting period ends.
    pub ready_at_ms: u64,
    /// Shard time from which it can no longer be completed.
    pub expires_at_ms: u64,
    /// A device objected. The record stays, so that the new device can learn why it was refused.
    pub has_objection: bool,
    /// The primary that ended the waiting period. `None` before cluster version 5.
    pub approved_by: Option<SessionId>,
}
