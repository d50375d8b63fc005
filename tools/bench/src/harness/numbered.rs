//! Accounts whose ids and keys follow from their number, so every cluster gets the same ones and the generator stores
//! none. They are at home in the first region.

use std::ops::Range;

use anyhow::Context as _;
use kindred_client::{Device, KeyType, LinkedDevice};
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{AccountId, ClusterId, SessionId};
use kindred_core::limits::COMPANION_LIMIT_MAX;

use super::bulk_import::{AUTH_EPOCH, AccountShape};
use super::{Harness, devices};

/// Deriving a key for every session would slow the import down. With this many, equal keys rarely share a storage
/// block, where compression would make the accounts look smaller than they are.
const KEYS: u64 = 8_191;

pub(crate) struct NumberedAccounts {
    sessions: u64,
    key_type: KeyType,
    cluster: ClusterId,
    home_region: String,
    /// These never sign, so accounts can share them.
    keys: Vec<Device>,
}

impl NumberedAccounts {
    /// Prepares for up to `accounts` accounts with `sessions` sessions each.
    pub(crate) fn new(harness: &Harness<'_>, accounts: u64, sessions: u64) -> Self {
        let key_type = harness.fixtures.key_type;
        let cluster = harness.fixtures.cluster;
        let keys = (0..KEYS.min(accounts * sessions)).map(|session| device(key_type, cluster, session)).collect();
        Self { sessions, key_type, cluster, home_region: harness.fixtures.regions[0].clone(), keys }
    }

    pub(crate) async fn import(&self, harness: &Harness<'_>, accounts: Range<u64>) -> anyhow::Result<()> {
        let shape =
            AccountShape { sessions: self.sessions as usize, tombstones: 0, companion_limit: COMPANION_LIMIT_MAX };
        let bundle = |index: usize| {
            let number = accounts.start + index as u64;
            let session = |seq: u64| {
                let session = number * self.sessions + seq - 1;
                (self.keys[(session % KEYS) as usize].clone(), session_id(session))
            };
            Ok(harness.build_account(account_id(number)?, 0, shape, session)?.0)
        };
        harness.install((accounts.end - accounts.start) as usize, bundle).await
    }

    pub(crate) fn primary(&self, number: u64) -> anyhow::Result<LinkedDevice> {
        let session = number * self.sessions;
        Ok(LinkedDevice {
            device: device(self.key_type, self.cluster, session),
            account: account_id(number)?,
            session: session_id(session),
            auth_epoch: AUTH_EPOCH,
            home_region: self.home_region.clone(),
        })
    }
}

fn device(key_type: KeyType, cluster: ClusterId, session: u64) -> Device {
    devices::from_seed(key_type, &hash("key", session % KEYS), cluster)
}

fn hash(purpose: &str, number: u64) -> [u8; 32] {
    sha256(&[purpose.as_bytes(), &number.to_be_bytes()]).0
}

pub(crate) fn account_id(number: u64) -> anyhow::Result<AccountId> {
    AccountId::new(&hash("account", number)[..16]).context("account id")
}

pub(crate) fn session_id(session: u64) -> SessionId {
    let hash = hash("session", session);
    SessionId(std::array::from_fn(|at| hash[at]))
}
