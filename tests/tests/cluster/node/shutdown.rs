//! Graceful shutdown on SIGTERM, as in a rolling restart.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use kindred_core::id::{AccountId, SessionId};
use kindred_launcher::Signal;
use kindred_tests::users::{Level, validate};
use kindred_tests::{REGIONS, ValidationResult, run_test};
use parking_lot::Mutex;

use crate::support::{start_with_users, wait_for};

const STOP_TIMEOUT: Duration = Duration::from_secs(5);

/// Upper bound on shutdown when no peer can take over leadership.
const ALL_STOP_TIMEOUT: Duration = Duration::from_secs(15);

#[tokio::test]
async fn sigterm_transfers_leadership_and_exits_cleanly() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut phone = users.register(&all, "ann", REGIONS[0]).await.unwrap();
        let companion = users.link(&mut phone, &all, &all).await.unwrap();
        let leader = 0;
        cluster.wait_home_leader(leader).await.unwrap();
        let others: Vec<_> = (0..REGIONS.len()).filter(|node| *node != leader).collect();
        let clients =
            [cluster.single_attempt_client(others[0]).unwrap(), cluster.single_attempt_client(others[1]).unwrap()];
        let verdicts = Verdicts::default();
        let is_done = AtomicBool::new(false);
        let validating = async {
            let sessions = [phone.session, companion.companion.session];
            let poll = |client| verdicts.validate_until_done(client, &phone.account, &sessions, &is_done);
            tokio::join!(poll(&clients[0]), poll(&clients[1]));
        };
        let stopping = async {
            verdicts.wait_for_more(10).await;
            cluster.nodes[leader].signal(Signal::TERM).unwrap();
            let status = cluster.nodes[leader].wait_exit(STOP_TIMEOUT).await.unwrap();
            assert_eq!(status.code(), Some(0), "{status}");
            // Leadership was transferred: by the time the node exits, every shard already has another leader.
            let now = cluster.nodes[others[0]].status().await.unwrap();
            let stopped = &cluster.nodes[leader].name;
            assert!(now.values().all(|shard| !shard.leader.is_empty() && shard.leader != *stopped), "{now:?}");
            verdicts.wait_for_more(10).await;
            is_done.store(true, Ordering::Relaxed);
        };
        tokio::join!(validating, stopping);
        println!("{verdicts:?}");

        cluster.wait_converged(&others).await.unwrap();
        let rest = cluster.client(&others).unwrap();
        users.link(&mut phone, &rest, &rest).await.unwrap();
        cluster.nodes[leader].spawn().unwrap();
        cluster.wait_serving().await.unwrap();

        // When all nodes stop at once, none can take over, but they still exit cleanly.
        for node in &cluster.nodes {
            node.signal(Signal::TERM).unwrap();
        }
        for node in &mut cluster.nodes {
            let status = node.wait_exit(ALL_STOP_TIMEOUT).await.unwrap();
            assert_eq!(status.code(), Some(0), "{}: {status}", node.name);
        }
    })
    .await;
}

#[derive(Debug, Default)]
struct Verdicts {
    valid: AtomicU32,
    undetermined: AtomicU32,
    reasons: Mutex<BTreeSet<String>>,
}

impl Verdicts {
    /// Validates the sessions in a loop until stopped. UNDETERMINED is allowed during a leadership transfer.
    async fn validate_until_done(
        &self,
        client: &kindred_client::Client,
        account: &AccountId,
        sessions: &[SessionId],
        is_done: &AtomicBool,
    ) {
        for session in sessions.iter().cycle() {
            if is_done.load(Ordering::Relaxed) {
                return;
            }
            match validate(client, account, session, Level::Linearizable).await {
                ValidationResult::Valid => self.valid.fetch_add(1, Ordering::Relaxed),
                ValidationResult::SignedOut => panic!("{session} was reported as signed out"),
                ValidationResult::Undetermined(reason) => {
                    self.reasons.lock().insert(reason);
                    self.undetermined.fetch_add(1, Ordering::Relaxed)
                }
                ValidationResult::NoVerdict(reason) => panic!("a running node gave no verdict: {reason}"),
            };
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
    }

    async fn wait_for_more(&self, count: u32) {
        let until = self.valid.load(Ordering::Relaxed) + count;
        wait_for("validations", async || {
            let now = self.valid.load(Ordering::Relaxed);
            if now >= until { Ok(()) } else { Err(format!("{now} of {until}")) }
        })
        .await;
    }
}
