//! The accounts whose earlier tokens must be renewed.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};

use kindred_core::id::AccountId;
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1::TokenFloor;
use kindred_wire::token::auth_epoch;
use parking_lot::RwLock;

/// Times are on the gateway's monotonic clock.
#[derive(Default)]
pub(crate) struct TokenFloors {
    /// The lowest epoch to accept, and when that ends.
    accounts: RwLock<BTreeMap<AccountId, (u64, i64)>>,
    /// Spares most gateways the lock.
    has_any: AtomicBool,
}

impl TokenFloors {
    pub(crate) fn raise(&self, floor: &TokenFloor, now_ms: i64) {
        let Some(account) = AccountId::new(&floor.account) else { return };
        let mut accounts = self.accounts.write();
        let (epoch, until_ms) = accounts.entry(account).or_default();
        *epoch = floor.auth_epoch.max(*epoch);
        *until_ms = now_ms.saturating_add_unsigned(floor.keep_ms).max(*until_ms);
        self.has_any.store(true, Ordering::Release);
    }

    pub(crate) fn denies(&self, account: &AccountId, token: &str) -> bool {
        self.has_any.load(Ordering::Acquire)
            && self.accounts.read().get(account).is_some_and(|(epoch, _)| auth_epoch(token).unwrap_or(0) < *epoch)
    }

    pub(crate) fn expire(&self, now_ms: i64) {
        let mut accounts = self.accounts.write();
        accounts.retain(|_, (_, until_ms)| *until_ms > now_ms);
        self.has_any.store(!accounts.is_empty(), Ordering::Release);
    }

    pub(crate) fn export(&self, now_ms: i64) -> Vec<TokenFloor> {
        let floor = |(account, &(auth_epoch, until_ms)): (&AccountId, &(u64, i64))| TokenFloor {
            account: raw(account.as_bytes()),
            auth_epoch,
            keep_ms: u64::try_from(until_ms - now_ms).unwrap_or(0),
            ..TokenFloor::default()
        };
        self.accounts.read().iter().map(floor).collect()
    }
}
