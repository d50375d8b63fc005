//! Loss of data directories. One wiped node rejoins with new replica ids. With two of three wiped, the cluster becomes
//! unavailable but gives no wrong answer.

use std::time::Duration;

use futures::future::join_all;
use kindred_core::model::Requester;
use kindred_launcher::Signal;
use kindred_tests::failpoints::Replicas;
use kindred_tests::users::{Level, device_info, validate};
use kindred_tests::{Cluster, Options, REGIONS, TestUsers, ValidationResult, eventually, run_test};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::reason::Reason;

use crate::support::{TestAccount, start_with_users, wait_for};

/// A node without a quorum must refuse a call within this time.
const REFUSAL_TIMEOUT: Duration = Duration::from_secs(30);

/// Time allowed for a quorum to elect a leader and commit.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(6);

/// Time that the frozen node runs between two attempts.
const THAW_DURATION: Duration = Duration::from_secs(2);

/// How long to watch a cluster without a quorum: long enough for a wrongful bootstrap or election to happen.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(3);

/// Log entries between snapshots: few enough that the log is purged and a wiped replica needs a snapshot.
const SNAPSHOT_EVERY: u64 = 8;

#[tokio::test]
async fn wiped_node_rejoins_as_voter_with_new_replica_ids() {
    run_test(async {
        let options = Options { snapshot_every: SNAPSHOT_EVERY, ..Options::default() };
        let mut cluster = Cluster::start(options).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&all).await.unwrap();
        let phone = users.register(&all, "ann", REGIONS[1]).await.unwrap();
        let mut account = TestAccount::new(phone);
        all.set_limit(&account.phone, 16, users.request_id()).await.unwrap();

        // Wipe an ordinary node, then the bootstrap node, which must not bootstrap a second cluster.
        for (wiped, other) in [(2, 1), (0, 2)] {
            link(&users, &cluster, &mut account, &[0, 1, 2]).await;
            fill_log(&cluster, &users, &account).await;
            let before = cluster.wait_converged(&[0, 1, 2]).await.unwrap();

            cluster.nodes[wiped].kill();
            cluster.nodes[wiped].wipe().unwrap();
            link(&users, &cluster, &mut account, &nodes_except(&[wiped])).await;
            cluster.nodes[wiped].spawn().unwrap();
            let after = cluster.wait_converged(&[0, 1, 2]).await.unwrap();
            assert_new_ids(&before[wiped], &after[wiped]);
            assert!(
                after[wiped].values().any(|replica| replica.entries_applied < replica.applied_index),
                "no replica was restored from a snapshot: {:?}",
                after[wiped]
            );
            cluster.wait_serving().await.unwrap();
            account.assert_valid(&cluster, &[wiped]).await;
            assert_eq!(cluster.client(&[wiped]).unwrap().cluster().await.unwrap().0, users.cluster());

            wait_voter(&cluster, &users, wiped, other).await;
            cluster.nodes[other].kill();
            link(&users, &cluster, &mut account, &nodes_except(&[other])).await;
            account.assert_valid(&cluster, &nodes_except(&[other])).await;
            cluster.nodes[other].spawn().unwrap();
            cluster.wait_serving().await.unwrap();
        }
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        account.assert_valid(&cluster, &[0, 1, 2]).await;
    })
    .await;
}

#[tokio::test]
async fn wiped_majority_leaves_the_cluster_unavailable() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let phone = users.register(&all, "ann", REGIONS[1]).await.unwrap();
        let mut account = TestAccount::new(phone);
        link(&users, &cluster, &mut account, &[0, 1, 2]).await;
        let gone = all.unlink(&account.phone, &account.sessions[1], users.request_id()).await;
        gone.unwrap();
        account.sessions.remove(1);
        link(&users, &cluster, &mut account, &[0, 1, 2]).await;
        let survivor = 1;
        cluster.wait_home_leader(survivor).await.unwrap();
        let before = cluster.wait_converged(&[0, 1, 2]).await.unwrap();

        // The bootstrap node is among those wiped, and the survivor leads the account's shard.
        wipe_all_but(&mut cluster, survivor);
        for wiped in nodes_except(&[survivor]) {
            wait_replicas(&cluster, wiped).await;
        }
        assert_stays_unavailable(&cluster, &users, &account, &[0, 1, 2]).await;
        // The survivor's replica is intact.
        let home = cluster.shard_map().regions[survivor].shards[0].0.0;
        let now = cluster.nodes[survivor].status().await.unwrap();
        assert_eq!(now[&home].replica, before[survivor][&home].replica);
        assert!(now[&home].applied_index >= before[survivor][&home].applied_index, "{now:?}");

        // Wipe again while the survivor is down, so that the empty nodes cannot learn of the existing cluster.
        cluster.nodes[survivor].kill();
        wipe_all_but(&mut cluster, survivor);
        for wiped in nodes_except(&[survivor]) {
            wait_listening(&cluster, wiped).await;
        }
        assert_stays_unavailable(&cluster, &users, &account, &nodes_except(&[survivor])).await;
        cluster.nodes[survivor].spawn().unwrap();
        for node in 0..REGIONS.len() {
            wait_replicas(&cluster, node).await;
        }
        assert_stays_unavailable(&cluster, &users, &account, &[0, 1, 2]).await;
        for node in &mut cluster.nodes {
            assert!(node.is_running(), "{} exited", node.name);
        }
        for wiped in nodes_except(&[survivor]) {
            let node = &mut cluster.nodes[wiped];
            assert_ne!(node.check_health().await, Ok(()), "{} reports SERVING without a quorum", node.name);
        }
    })
    .await;
}

fn wipe_all_but(cluster: &mut Cluster, survivor: usize) {
    for node in nodes_except(&[survivor]) {
        cluster.nodes[node].kill();
    }
    for node in nodes_except(&[survivor]) {
        cluster.nodes[node].wipe().unwrap();
        cluster.nodes[node].spawn().unwrap();
    }
}

fn nodes_except(down: &[usize]) -> Vec<usize> {
    (0..REGIONS.len()).filter(|node| !down.contains(node)).collect()
}

/// Links a companion. The ticket is opened at the last of these nodes and approved at the first.
async fn link(users: &TestUsers, cluster: &Cluster, account: &mut TestAccount, nodes: &[usize]) {
    account.link(users, cluster, &nodes[nodes.len() - 1..], nodes).await;
}

/// Waits until the wiped node is a voter again. Voters are listed by name, which has not changed, so this freezes
/// another node and checks that the shards can still commit.
async fn wait_voter(cluster: &Cluster, users: &TestUsers, wiped: usize, frozen: usize) {
    let client = cluster.single_attempt_client(wiped).unwrap();
    wait_for(&format!("{} to be a voter", cluster.nodes[wiped].name), async || {
        cluster.nodes[frozen].signal(Signal::STOP).unwrap();
        // A registration commits in both the directory shard and a shard of its region.
        let committed = REGIONS.iter().map(async |region| {
            eventually(region, COMMIT_TIMEOUT, async || {
                let name = users.request_id().to_string();
                users.register(&client, &name, region).await.map(drop).map_err(|error| format!("{error:#}"))
            })
            .await
        });
        let committed = futures::future::try_join_all(committed).await;
        cluster.nodes[frozen].signal(Signal::CONT).unwrap();
        if committed.is_err() {
            // Keeping the node frozen almost all the time would itself block the membership change.
            tokio::time::sleep(THAW_DURATION).await;
        }
        committed.map(drop).map_err(|error| format!("{error:#}"))
    })
    .await;
}

/// Writes enough entries to the home shard that its replicas take snapshots and purge their logs.
async fn fill_log(cluster: &Cluster, users: &TestUsers, account: &TestAccount) {
    let all = cluster.client(&[1, 0, 2]).unwrap();
    for limit in (0..5 * SNAPSHOT_EVERY).map(|n| 16 + u32::try_from(n % 2).unwrap()) {
        all.set_limit(&account.phone, limit, users.request_id()).await.unwrap();
    }
}

#[track_caller]
fn assert_new_ids(before: &Replicas, after: &Replicas) {
    let ids = |replicas: &Replicas| replicas.values().map(|replica| replica.replica).collect::<Vec<_>>();
    let old = ids(before);
    assert!(ids(after).iter().all(|id| *id != 0 && !old.contains(id)), "{before:?} then {after:?}");
}

async fn wait_listening(cluster: &Cluster, node: usize) {
    let node = &cluster.nodes[node];
    wait_for(&format!("{} to respond", node.name), async || node.status().await.map(drop)).await;
}

/// Waits until the node has created its replicas, by bootstrapping or by joining.
async fn wait_replicas(cluster: &Cluster, node: usize) {
    let node = &cluster.nodes[node];
    let count = cluster.shard_map().shards().len();
    wait_for(&format!("{} to have replicas", node.name), async || {
        let replicas = node.status().await?;
        if replicas.len() == count { Ok(()) } else { Err(format!("{replicas:?}")) }
    })
    .await;
}

/// Asserts, for several election timeouts, that these nodes give no verdict, accept no write, report nothing as missing
/// and belong to no other cluster.
async fn assert_stays_unavailable(cluster: &Cluster, users: &TestUsers, account: &TestAccount, nodes: &[usize]) {
    let until = tokio::time::Instant::now() + OBSERVATION_PERIOD;
    let other_calls = async {
        while tokio::time::Instant::now() < until {
            assert_all_calls_refused(cluster, users, account, nodes).await;
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let qr_codes = nodes.iter().map(|node| assert_stops_showing_qr_codes(cluster, users, *node, until));
    tokio::join!(other_calls, join_all(qr_codes));
}

/// A QR ticket is no write, so a leader opens one until it has missed its quorum for an election timeout.
async fn assert_stops_showing_qr_codes(cluster: &Cluster, users: &TestUsers, node: usize, until: tokio::time::Instant) {
    let client = cluster.single_attempt_client(node).unwrap();
    let name = &cluster.nodes[node].name;
    let refused = wait_for(&format!("{name} to refuse a QR ticket"), async || {
        users.open(&client).await.err().ok_or_else(|| "it opened one".to_owned())
    })
    .await;
    assert_unavailable::<()>(name, Err(refused));
    while tokio::time::Instant::now() < until {
        assert_unavailable(name, users.open(&client).await);
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
}

async fn assert_all_calls_refused(cluster: &Cluster, users: &TestUsers, account: &TestAccount, nodes: &[usize]) {
    let checks = nodes.iter().map(|node| async {
        let client = cluster.single_attempt_client(*node).unwrap();
        let phone = &account.phone;
        let name = &cluster.nodes[*node].name;
        let verdicts = account.sessions.iter().map(async |session| {
            let result = validate(&client, &phone.account, session, Level::Linearizable).await;
            assert!(matches!(&result, ValidationResult::Undetermined(_)), "{session} through {name}: {result:?}");
            let result = validate(&client, &phone.account, session, Level::Local).await;
            assert_ne!(result, ValidationResult::SignedOut, "{session} through {name}");
        });
        let which = Which::Session(raw(phone.session.as_bytes()));
        let registration = users.register(&client, name, REGIONS[*node]);
        let device = users.new_device();
        let requester = Requester { device: device_info("web"), location: "test".into() };
        let (_, opened, unlinked, listed, details, why, registered, cluster_info) = tokio::join!(
            join_all(verdicts),
            client.open_code(&device, &requester, &phone.account, users.request_id()),
            client.unlink(phone, &account.sessions[1], users.request_id()),
            client.sessions(&phone.account, ""),
            client.account(&phone.account, REGIONS[1]),
            client.why(&phone.account, which, ""),
            registration,
            client.cluster(),
        );
        assert_unavailable(name, opened.map(drop));
        assert_unavailable(name, unlinked);
        assert_unavailable(name, listed);
        assert_unavailable(name, details);
        assert_unavailable(name, why);
        assert!(registered.is_err(), "{name} registered an account");
        if let Ok((cluster, _)) = cluster_info {
            assert_eq!(cluster, users.cluster(), "{name} belongs to another cluster");
        }
    });
    let result = tokio::time::timeout(REFUSAL_TIMEOUT, join_all(checks)).await;
    result.unwrap_or_else(|_| panic!("a refusal takes longer than {} s", REFUSAL_TIMEOUT.as_secs()));
}

/// Asserts that the call failed with a retryable error, which reveals nothing about the account.
#[track_caller]
fn assert_unavailable<T>(node: &str, result: Result<T, kindred_client::Error>) {
    let Err(error) = result else { panic!("{node} accepted the call") };
    let reasons = [Reason::ShardUnavailable, Reason::OutcomeUnknown];
    assert!(error.reason().is_some_and(|reason| reasons.contains(&reason)), "{node}: {error}");
}
