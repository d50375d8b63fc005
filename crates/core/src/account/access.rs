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
//!
//! A login is *undated* if only the age of its JWT is known. A refresh makes such a login look new, so it cannot be
//! refused as old. After a revocation it gets no shortcut instead: its recovery waits, and its join needs an approval.
//!
//! **Invariant:** a removed device gets no session with the login that it holds, unless the owner could have stopped it
//! (I50).

use crate::id::AccountId;
use crate::model::{Account, EndReason, Role, TokenFloor, Tombstone};
use crate::mutant;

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

impl Tombstone {
    /// Whether someone took the session away from a device that may hold a login. A linked companion has none.
    pub(crate) fn removes_login_holder(&self) -> bool {
        use EndReason as E;
        let holds_login = self.session.role == Role::Primary || self.session.joined;
        match self.reason {
            E::CredentialCompromised => true,
            E::AdminRevoked
            | E::UserUnlinkedFromPrimary
            | E::UserUnlinkedFromSibling
            | E::LogoutOthers
            | E::ReplacedByLink => holds_login,
            E::SelfLogout | E::SessionExpired | E::CompanionIdle | E::PrimaryReplaced | E::AccountDeleted => false,
        }
    }

    /// Whether this end is a revocation of the logins of the account, as it was `before`. Removing a joined device
    /// beside a primary is none, because every later logout of an owner with undated logins would cost a full wait.
    pub(crate) fn revokes_logins(&self, before: &Account) -> bool {
        let is_routine =
            self.session.joined && !before.awaits_primary && self.reason != EndReason::CredentialCompromised;
        self.removes_login_holder() && !is_routine
    }
}

impl Account {
    /// Whether a login becomes the primary without the waiting period.
    pub fn skips_recovery_wait(&self, is_undated: bool) -> bool {
        mutant!(let is_undated = is_undated && !crate::mutants::undated_login_skips_wait());
        self.awaits_primary && !(is_undated && self.logins_revoked_wall_ms > 0)
    }

    /// Whether a login that is `age_ms` old at `wall_ms` came before the latest sign-out. Kindred cannot tell which
    /// device holds which login, so that of any session counts.
    pub fn has_signed_out_login(&self, age_ms: u64, wall_ms: u64) -> bool {
        mutant!(let age_ms = if crate::mutants::old_login_rejoins() { 0 } else { age_ms });
        Login::new(age_ms, self.signed_out_wall_ms).is_revoked(wall_ms)
    }
}

impl TokenFloor {
    pub fn new(account: AccountId, auth_epoch: u64, is_lock: bool) -> Self {
        Self { account, auth_epoch, is_lock }
    }
}
