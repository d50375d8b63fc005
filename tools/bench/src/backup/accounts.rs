//! Compares all accounts before a backup and after its restore. It reads them through the export, which shares no code
//! with the backup.

use std::collections::BTreeMap;

use anyhow::ensure;
use kindred_core::crypto::canonical::sha256;
use kindred_core::limits::INCARNATION_NUMBERS;
use kindred_wire::pb::admin::v1::AccountBundle;
use prost::Message as _;

use crate::harness::cluster::TestCluster;

/// The hash of each account's record and sessions, by account id.
pub(super) type Digests = BTreeMap<Vec<u8>, [u8; 32]>;

/// A restore starts each account's `auth_epoch` anew.
pub(super) async fn before_restore(cluster: &TestCluster) -> anyhow::Result<Digests> {
    export(cluster, &|account| AccountBundle { auth_epoch: 0, ..account }).await
}

/// Fails unless the accounts are as before, with their counters moved into `incarnation`.
pub(super) async fn check_restored(cluster: &TestCluster, incarnation: u64, expected: Digests) -> anyhow::Result<()> {
    let offset = incarnation * INCARNATION_NUMBERS;
    let without_offset = |account: AccountBundle| AccountBundle {
        home_epoch: account.home_epoch.wrapping_sub(offset),
        auth_epoch: account.auth_epoch.wrapping_sub(offset),
        set_version: account.set_version.wrapping_sub(offset),
        next_session_seq: account.next_session_seq.wrapping_sub(offset),
        record_version: account.record_version.wrapping_sub(offset),
        ..account
    };
    let found = export(cluster, &without_offset).await?;
    let equal = found.iter().filter(|(account, digest)| expected.get(*account) == Some(digest)).count();
    ensure!(
        found == expected,
        "of {} accounts, the restore has {}, and {equal} unchanged",
        expected.len(),
        found.len()
    );
    Ok(())
}

async fn export(cluster: &TestCluster, normalize: &dyn Fn(AccountBundle) -> AccountBundle) -> anyhow::Result<Digests> {
    let operator = cluster.local.operator()?;
    let mut export = operator.export_accounts(None);
    let mut digests = Digests::new();
    while let Some(page) = export.next().await? {
        ensure!(page.too_large.is_empty(), "the export skipped an account");
        for account in page.accounts.into_iter().chain(page.deleted_accounts) {
            // The time of the read is not part of the account.
            let account = AccountBundle { shard_time_ms: 0, idle_clock_ms: 0, ..normalize(account) };
            let digest = sha256(&[&account.encode_to_vec()]).0;
            ensure!(digests.insert(account.account.to_vec(), digest).is_none(), "the export has an account twice");
        }
    }
    Ok(digests)
}
