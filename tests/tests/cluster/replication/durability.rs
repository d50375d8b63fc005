//! P6: an acknowledged command is on disk on a majority.

use futures::future::join_all;
use kindred_client::{Client, LinkedDevice};
use kindred_core::id::{RegionIndex, SessionId};
use kindred_core::model::Receipt;
use kindred_tests::trace::{self, SyncTimes};
use kindred_tests::users::{Level, validate};
use kindred_tests::{Cluster, Options, REGIONS, TestUsers, ValidationResult, run_test};

use crate::support::{restart_all, start_with_users, wait_for};

#[tokio::test]
async fn a_link_is_acknowledged_only_after_fdatasync_on_a_majority() {
    run_test(async {
        if let Err(error) = trace::check_strace() {
            panic!("{error}");
        }
        let cluster = Cluster::start(Options { is_traced: true, ..Options::default() }).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&all).await.unwrap();
        let mut phone = users.register(&all, "ann", REGIONS[0]).await.unwrap();
        // A link takes one log entry in the home region, and entries in both shards across regions.
        for (opened_in, location) in [(0, "in the home region"), (1, "in another region")] {
            let companion = cluster.client(&[opened_in]).unwrap();
            let pending = users.open(&companion).await.unwrap();
            all.scan(&mut phone, &pending.qr.reference, users.request_id()).await.unwrap();
            let approval = all.approval(&phone, &pending.approve().unwrap(), users.request_id());

            let sent_us = trace::now_us();
            let receipt = all.send_approval(approval).await.unwrap();
            let acknowledged_us = trace::now_us();

            let home = cluster.shard_map().account(RegionIndex(0), &phone.account).unwrap();
            let traces: Vec<_> = (0..REGIONS.len()).map(|node| cluster.trace(node).unwrap()).collect();
            let disks: Vec<_> = traces.iter().map(|calls| trace::sync_times(calls, home, receipt.log_index)).collect();
            println!("a ticket opened {location}: entry {} of shard {home}", receipt.log_index);
            for (region, synced) in REGIONS.iter().zip(&disks) {
                println!("  {region:9} {}", describe(synced.as_ref(), sent_us));
            }
            println!("  receipt   {} µs after the approval was sent", acknowledged_us - sent_us);
            let is_before = |synced: &&SyncTimes| sent_us <= synced.written_us && synced.synced_us <= acknowledged_us;
            let in_time = disks.iter().flatten().filter(is_before).count();
            assert!(in_time >= 2, "only {in_time} of 3 nodes had it on disk before the receipt: {disks:?}");
        }
    })
    .await;
}

fn describe(synced: Option<&SyncTimes>, sent_us: u64) -> String {
    let Some(synced) = synced else { return "not on disk yet".to_owned() };
    let [written, began, ended] =
        [synced.written_us, synced.sync_began_us, synced.synced_us].map(|at_us| at_us.saturating_sub(sent_us));
    format!("written at {written} µs, fdatasync from {began} to {ended} µs")
}

#[tokio::test]
async fn kill_all_and_restart_keeps_every_session() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut accounts = Vec::new();
        for (home, account) in [(0, "ann"), (1, "ben"), (2, "cleo")] {
            accounts.push(Account::new(&users, &cluster, &all, account, home).await);
        }
        let mut before = Vec::new();
        for account in &accounts {
            before.push(all.sessions(&account.phone.account, "").await.unwrap());
        }

        cluster.kill_all();
        restart_all(&mut cluster).await;

        for (account, before) in accounts.iter().zip(before) {
            assert_eq!(all.sessions(&account.phone.account, "").await.unwrap(), before);
            for node in 0..REGIONS.len() {
                let client = cluster.single_attempt_client(node).unwrap();
                let is_valid = |session| account.assert_verdict(&client, session, ValidationResult::Valid);
                join_all(account.live.iter().map(is_valid)).await;
                account.assert_verdict(&client, &account.unlinked, ValidationResult::SignedOut).await;
            }
        }
    })
    .await;
}

/// An account with two live companions and an unlinked one.
struct Account {
    phone: LinkedDevice,
    live: Vec<SessionId>,
    unlinked: SessionId,
}

impl Account {
    async fn new(users: &TestUsers, cluster: &Cluster, all: &Client, account: &str, home: usize) -> Self {
        let mut phone = users.register(all, account, REGIONS[home]).await.unwrap();
        let mut receipts: Vec<Receipt> = Vec::new();
        for node in 0..REGIONS.len() {
            let companion = cluster.client(&[node]).unwrap();
            receipts.push(users.link(&mut phone, &companion, all).await.unwrap().receipt);
        }
        let unlinked = receipts[0].session;
        all.unlink(&phone, &unlinked, users.request_id()).await.unwrap();
        let live = [phone.session, receipts[1].session, receipts[2].session].to_vec();
        Self { phone, live, unlinked }
    }

    /// Waits for the expected verdict and panics on a wrong one. UNDETERMINED is allowed while shards elect leaders.
    async fn assert_verdict(&self, client: &Client, session: &SessionId, expected: ValidationResult) {
        wait_for("a verdict", async || {
            match validate(client, &self.phone.account, session, Level::Linearizable).await {
                result if result == expected => Ok(()),
                wrong @ (ValidationResult::Valid | ValidationResult::SignedOut) => {
                    panic!("{session} is {wrong:?}, not {expected:?}")
                }
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
}
