//! Taking access away from the logins and tokens that an account id has had. See `docs/reference/backend.md`.
//!
//! The time of an id's latest revocation is stored where its next registration or recovery is decided:
//!
//! | The id | Record | The next registration |
//! |---|---|---|
//! | has an account | the account | |
//! | has a home region, but no account | `Key::LoginsRevoked` in that region | moves the time to the account |
//! | was never claimed | its directory entry, which names no region yet | copies the time from its claim's reply |
//!
//! **Invariant:** a login whose reported age dates it before an id's latest revocation neither registers nor recovers
//! that id (I47).

use crate::id::AccountId;

/// What a registration knows about the owner's login. It is the default before cluster version 4.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Login {
    /// A lower bound from the gateway; 0 if it has none.
    pub age_ms: u64,
    /// From the id's directory entry.
    pub revoked_wall_ms: u64,
}

impl Login {
    pub fn new(age_ms: u64, revoked_wall_ms: u64) -> Self {
        Self { age_ms, revoked_wall_ms }
    }

    /// Whether the login came before the revocation, if it has its age at `wall_ms`.
    pub(crate) fn is_revoked(&self, wall_ms: u64) -> bool {
        // A revocation that a faulty clock has put in the future must not keep the owner out until then.
        self.revoked_wall_ms > 0 && self.age_ms > wall_ms.abs_diff(self.revoked_wall_ms)
    }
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

impl TokenFloor {
    pub fn new(account: AccountId, auth_epoch: u64, is_lock: bool) -> Self {
        Self { account, auth_epoch, is_lock }
    }
}
