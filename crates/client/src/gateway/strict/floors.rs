//! The accounts whose earlier tokens must be renewed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use kindred_core::id::AccountId;
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1::TokenFloor;
use kindred_wire::token::auth_epoch;
use parking_lot::RwLock;

/// The lowest epoch to accept for each account, and when that ends, on the gateway's monotonic clock.
type Floors = BTreeMap<AccountId, (u64, i64)>;

#[derive(Default)]
pub(crate) struct TokenFloors {
    of_restores: RwLock<Floors>,
    /// Also kept while they are not enforced, because the next process with this state file may enforce them.
    of_locks: RwLock<Floors>,
    enforces_locks: AtomicBool,
    /// Lets checks skip the lock while `of_restores` is empty.
    has_restores: AtomicBool,
}

impl TokenFloors {
    pub(crate) fn enforce_locks(&self) {
        self.enforces_locks.store(true, Ordering::Release);
    }

    pub(crate) fn raise(&self, floor: &TokenFloor, now_ms: i64) {
        let Some(account) = AccountId::new(&floor.account) else { return };
        let mut floors = if floor.lock { self.of_locks.write() } else { self.of_restores.write() };
        let (epoch, until_ms) = floors.entry(account).or_default();
        *epoch = floor.auth_epoch.max(*epoch);
        *until_ms = now_ms.saturating_add_unsigned(floor.keep_ms).max(*until_ms);
        self.has_restores.fetch_or(!floor.lock, Ordering::AcqRel);
    }

    pub(crate) fn denies(&self, account: &AccountId, token: &str) -> bool {
        let is_below = |floors: &RwLock<Floors>| {
            floors.read().get(account).is_some_and(|(epoch, _)| auth_epoch(token).unwrap_or(0) < *epoch)
        };
        (self.has_restores.load(Ordering::Acquire) && is_below(&self.of_restores))
            || (self.enforces_locks.load(Ordering::Acquire) && is_below(&self.of_locks))
    }

    pub(crate) fn expire(&self, now_ms: i64) {
        self.of_locks.write().retain(|_, (_, until_ms)| *until_ms > now_ms);
        let mut of_restores = self.of_restores.write();
        of_restores.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.has_restores.store(!of_restores.is_empty(), Ordering::Release);
    }

    pub(crate) fn export(&self, now_ms: i64) -> Vec<TokenFloor> {
        let mut exported = Vec::new();
        for (floors, lock) in [(&self.of_restores, false), (&self.of_locks, true)] {
            exported.extend(floors.read().iter().map(|(account, &(auth_epoch, until_ms))| TokenFloor {
                account: raw(account.as_bytes()),
                auth_epoch,
                keep_ms: u64::try_from(until_ms - now_ms).unwrap_or(0),
                lock,
            }));
        }
        exported
    }
}
