//! Compares all accounts before a backup and after its restore. It reads them through the export, which shares no code
//! with the backup.

use std::collections::BTreeMap;

use anyhow::ensure;
use kindred_core::crypto::canonical::sha256;
use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_wire::pb::admin::v1::AccountBundle;
use prost::Message as _;

use crate::harness::Harness;

/// The hash of each account's record and sessions, by account id.
pub(super) type Digests = BTreeMap<Vec<u8>, [u8; 32]>;

#[derive(Debug, Default, serde::Serialize)]
pub(super) struct Comparison {
    pub(super) equal: u64,
    pub(super) different: u64,
    pub(super) missing: u64,
    /// Accounts that were not there before, or that appear a second time.
    pub(super) unexpected: u64,
}

impl Comparison {
    pub(super) fn wrong(&self) -> u64 {
        self.different + self.missing + self.unexpected
    }
}

/// The current accounts as a restore must leave them: the same, with their counters in `incarnation`.
pub(super) async fn expected_after_restore(harness: &Harness<'_>, incarnation: u64) -> anyhow::Result<Digests> {
    let mut digests = Digests::new();
    let offset = incarnation * INCARNATION_NUMBERS;
    for_each_account(harness, |before| {
        let after = AccountBundle {
            home_epoch: before.home_epoch + offset,
            auth_epoch: offset,
            set_version: before.set_version + offset,
            next_session_seq: before.next_session_seq + offset,
            record_version: before.record_version + offset,
            ..before
        };
        digests.insert(after.account.to_vec(), digest(after));
    })
    .await?;
    Ok(digests)
}

pub(super) async fn compare(harness: &Harness<'_>, mut expected: Digests) -> anyhow::Result<Comparison> {
    let mut comparison = Comparison::default();
    for_each_account(harness, |account| match expected.remove(&account.account[..]) {
        Some(wanted) if wanted == digest(account.clone()) => comparison.equal += 1,
        Some(_) => comparison.different += 1,
        None => comparison.unexpected += 1,
    })
    .await?;
    Ok(Comparison { missing: expected.len() as u64, ..comparison })
}

/// Leaves out only the time of the read.
fn digest(account: AccountBundle) -> [u8; 32] {
    let bytes = AccountBundle { shard_time_ms: 0, idle_clock_ms: 0, ..account }.encode_to_vec();
    sha256(&[bytes.as_slice()]).0
}

async fn for_each_account(harness: &Harness<'_>, mut visit: impl FnMut(AccountBundle)) -> anyhow::Result<()> {
    let operator = harness.cluster.operator()?;
    let mut export = operator.export_accounts(None);
    while let Some(page) = export.next().await? {
        ensure!(page.too_large.is_empty(), "the export skipped an account");
        page.accounts.into_iter().chain(page.deleted_accounts).for_each(&mut visit);
    }
    Ok(())
}
