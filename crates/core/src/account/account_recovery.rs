//! Account recovery: the owner replaces a lost primary without its key. See `docs/design/security.md`.
//!
//! ```text
//!   Start ──► waiting ──waiting period──► ready ──Complete──► the new key is the primary
//!                └───────────┬──────────────┘
//!                            └─► ended by an objection, a lock, a change of primary, another Start or expiry
//! ```
//!
//! The state is part of the account record, so it follows migrations. Readiness and expiry are comparisons with shard
//! time and need no timer.
//!
//! There is no waiting period after the primary has logged out, or an operator has waived it with SignOutPrimary. An
//! approval by the primary or an operator ends it.
//!
//! **Invariant:** a primary is replaced without its key or an operator only after the full waiting period with no
//! objection (I27).

use crate::account::access::Login;
use crate::crypto::canonical::{Canonical, TAG_ARGUMENTS, with_device};
use crate::id::{AccountId, AccountRecoveryId, Digest, PublicKey, SessionId};
use crate::model::{Account, AccountRecovery, Device, Role, Session};
use crate::mutant;

/// The method name in a proof for `StartRecovery`.
pub const METHOD_START: &str = "kindred.account.v1.AccountRecovery/StartRecovery";
/// The method name in a proof for `CompleteRecovery`.
pub const METHOD_COMPLETE: &str = "kindred.account.v1.AccountRecovery/CompleteRecovery";
/// The method name in a proof for `CancelRecovery`.
pub const METHOD_CANCEL: &str = "kindred.account.v1.AccountRecovery/CancelRecovery";
/// The method name in a proof for `ApproveRecovery`.
pub const METHOD_APPROVE: &str = "kindred.account.v1.Lifecycle/ApproveRecovery";

impl AccountRecovery {
    pub fn is_pending(&self, now_ms: u64) -> bool {
        !self.has_objection && now_ms < self.expires_at_ms
    }

    /// The sessions of `account` that completing this recovery ends, in `seq` order.
    pub fn sessions_to_end<'a>(&self, account: &'a Account) -> Vec<&'a Session> {
        account.live_sessions().filter(|session| session.role == Role::Primary || self.end_companions).collect()
    }
}

/// What [`AccountRecoveryStep::Complete`] would find for one device key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AccountRecoveryStatus<'a> {
    /// The key is already the primary's.
    Recovered(SessionId),
    Waiting(&'a AccountRecovery),
    Ready(&'a AccountRecovery),
    /// The key was linked as this companion during the waiting period, and a key cannot have two sessions.
    KeyLinked(SessionId),
    Objected(&'a AccountRecovery),
    /// The key's recovery expired, was replaced or cancelled, or never started.
    Absent,
}

impl Account {
    /// The recovery to which devices can object.
    pub fn pending_account_recovery(&self, now_ms: u64) -> Option<&AccountRecovery> {
        self.account_recovery.as_deref().filter(|recovery| recovery.is_pending(now_ms))
    }

    /// Whether a login that is `age_ms` old at `wall_ms` came before the latest revocation.
    pub(crate) fn has_revoked_login(&self, age_ms: u64, wall_ms: u64) -> bool {
        mutant!(let age_ms = if crate::mutants::revoked_login_recovers() { 0 } else { age_ms });
        Login::new(age_ms, self.logins_revoked_wall_ms).is_revoked(wall_ms)
    }

    pub fn account_recovery_status(&self, device_key: &PublicKey, now_ms: u64) -> AccountRecoveryStatus<'_> {
        let linked = self.live_sessions().find(|session| session.device_key == *device_key);
        if let Some(primary) = linked.filter(|session| session.role == Role::Primary) {
            return AccountRecoveryStatus::Recovered(primary.id);
        }
        let Some(recovery) = self.account_recovery.as_deref().filter(|recovery| recovery.device_key == *device_key)
        else {
            return AccountRecoveryStatus::Absent;
        };
        let has_objection = recovery.has_objection;
        let is_waiting = now_ms < recovery.ready_at_ms;
        mutant!(let has_objection = has_objection && !crate::mutants::account_recovery_ignores_objection());
        mutant!(let is_waiting = is_waiting && !crate::mutants::account_recovery_skips_wait());
        match linked {
            _ if has_objection => AccountRecoveryStatus::Objected(recovery),
            _ if now_ms >= recovery.expires_at_ms => AccountRecoveryStatus::Absent,
            Some(companion) => AccountRecoveryStatus::KeyLinked(companion.id),
            None if is_waiting => AccountRecoveryStatus::Waiting(recovery),
            None => AccountRecoveryStatus::Ready(recovery),
        }
    }
}

/// A command that starts, advances or ends an account's recovery.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AccountRecoveryStep {
    /// By the new key. The node that takes the request sets `wait_ms` from its configuration; no caller chooses it.
    Start { device_key: PublicKey, device: Device, end_companions: bool, wait_ms: u64 },
    /// By the new key. `ends` must list [`AccountRecovery::sessions_to_end`] (I2).
    Complete { device_key: PublicKey, ends: Vec<SessionId> },
    /// An objection, by a live session or an operator.
    Cancel { recovery: AccountRecoveryId },
    /// Ends the waiting period. By the primary or an operator.
    Approve { recovery: AccountRecoveryId },
    /// [`Self::Start`], through a gateway that says how long ago, at least, the owner logged in.
    StartAfterLogin {
        device_key: PublicKey,
        device: Device,
        end_companions: bool,
        wait_ms: u64,
        login_age_ms: u64,
        /// Whether the login is [undated](crate::account::access), as that of a `Start` always is.
        is_undated: bool,
    },
}

impl AccountRecoveryStep {
    /// The key without a session that must sign the step; `None` if a session signs it.
    pub fn new_key(&self) -> Option<&PublicKey> {
        match self {
            Self::Start { device_key, .. }
            | Self::StartAfterLogin { device_key, .. }
            | Self::Complete { device_key, .. } => Some(device_key),
            Self::Cancel { .. } | Self::Approve { .. } => None,
        }
    }

    /// The method and argument hash that the step's proof covers.
    pub fn signed_request(&self, account: &AccountId) -> (&'static str, Digest) {
        match self {
            Self::Start { device_key, device, end_companions, .. }
            | Self::StartAfterLogin { device_key, device, end_companions, .. } => {
                (METHOD_START, start_hash(account, device_key, device, *end_companions))
            }
            Self::Complete { device_key, .. } => (METHOD_COMPLETE, complete_hash(account, device_key)),
            Self::Cancel { recovery } => (METHOD_CANCEL, cancel_hash(account, recovery)),
            Self::Approve { recovery } => (METHOD_APPROVE, cancel_hash(account, recovery)),
        }
    }
}

/// Hashes the arguments of StartRecovery: account, device key, platform, app version, display name, end_companions (0
/// or 1).
pub fn start_hash(account: &AccountId, device_key: &PublicKey, device: &Device, end_companions: bool) -> Digest {
    with_device(arguments(account).bytes(device_key.as_bytes()), device).u64(end_companions.into()).digest()
}

/// Hashes the arguments of CompleteRecovery: account, device key.
pub fn complete_hash(account: &AccountId, device_key: &PublicKey) -> Digest {
    arguments(account).bytes(device_key.as_bytes()).digest()
}

/// Hashes the arguments of CancelRecovery and ApproveRecovery: account, recovery id.
pub fn cancel_hash(account: &AccountId, recovery: &AccountRecoveryId) -> Digest {
    arguments(account).bytes(recovery.as_bytes()).digest()
}

fn arguments(account: &AccountId) -> Canonical {
    Canonical::new(TAG_ARGUMENTS).bytes(account.as_bytes())
}
