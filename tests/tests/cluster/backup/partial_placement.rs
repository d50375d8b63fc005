//! Backup, restore and recovery in a cluster of six nodes, none of which has every shard.

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use kindred_client::{Client, RetryPolicy};
use kindred_connect::import::install;
use kindred_core::account::set_digest;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::{COMPANION_LIMIT_MAX, DISPLAY_NAME_BYTES_MAX};
use kindred_core::model::Device;
use kindred_replica::restore::verify_backup;
use kindred_tests::users::{device_info, wait_verdict};
use kindred_tests::{TestUsers, ValidationResult, WAIT_TIMEOUT, eventually, failpoints, run_long_test};
use kindred_wire::convert::{device, raw};
use kindred_wire::net::Tcp;
use kindred_wire::pb::admin::v1::backups_client::BackupsClient;
use kindred_wire::pb::admin::v1::import_result::Result as ImportResult;
use kindred_wire::pb::admin::v1::{AccountBundle, GetTopologyReply, NodeState, TakeBackupReply, TakeBackupRequest};
use kindred_wire::pb::session::v1::{Role, SessionRecord};
use kindred_wire::reason::Reason;
use serde_json::{Value, json};
use tonic::transport::Endpoint;
use tonic::{Status, Streaming};

use crate::custom_cluster::CustomCluster;
use crate::support::{json_output, wait_for};

const NODES: [&str; 6] = ["eu-0", "eu-1", "eu-2", "eu-3", "eu-4", "eu-5"];
/// Four account shards, and the directory shards that six nodes get. Each list is in the order of the slots.
const SHARDS: [u32; 6] = [100, 101, 102, 103, 10_000, 10_001];
/// Large accounts that fill more than one page of each account shard.
const LARGE_ACCOUNTS: usize = 320;

async fn start() -> CustomCluster {
    let mut cluster = CustomCluster::new(&NODES);
    for node in 0..NODES.len() {
        cluster.configure(node, 3, "auto", "plaintext_role = 'operator'\n[testing]\npoints = true");
        let path = cluster.nodes[node].config();
        let config = std::fs::read_to_string(&path).unwrap().replace("'mutual'", "'plaintext'");
        std::fs::write(path, config.replace("[cluster]", "[cluster]\nshards_per_region = 4")).unwrap();
        cluster.nodes[node].spawn().unwrap();
    }
    cluster.wait_ready().await;
    wait_topology(&cluster, "the directory shards", |topology| {
        topology.transfer.is_none() && topology.shards.len() == 1 + SHARDS.len()
    })
    .await;
    cluster
}

fn client(cluster: &CustomCluster, node: usize) -> Client {
    let attempt = Duration::from_secs(20);
    let pause = Duration::from_millis(200);
    let client = Client::connect(Arc::new(Tcp), &[cluster.nodes[node].gateway.clone()]).unwrap();
    client.with_retry_policy(RetryPolicy { attempts: 100, attempt, pause, pause_max: pause })
}

async fn wait_topology(cluster: &CustomCluster, what: &str, is_done: impl Fn(&GetTopologyReply) -> bool) {
    let client = client(cluster, 0);
    let check = async || {
        tokio::time::sleep(Duration::from_millis(300)).await;
        let topology = client.topology().await.map_err(|error| error.to_string())?;
        if is_done(&topology) { Ok(()) } else { Err(format!("{topology:?}")) }
    };
    eventually(what, 3 * WAIT_TIMEOUT, check).await.unwrap();
}

/// Waits until each shard of [`SHARDS`] is assigned to these nodes and stored on no others.
async fn wait_placed(cluster: &CustomCluster, placement: [[usize; 3]; 6]) {
    wait_topology(cluster, "the shards to move", |topology| {
        topology.shards[1..].iter().zip(placement).all(|(shard, nodes)| {
            let voters = shard.members.iter().filter(|member| member.votes).map(|member| member.node.as_str());
            let has_joined = shard.assignment.as_ref().is_some_and(|assignment| assignment.joining.is_empty());
            has_joined && shard.members.len() == 3 && voters.eq(nodes.map(|node| NODES[node]))
        })
    })
    .await;
    for (node, process) in cluster.nodes.iter().enumerate() {
        let placed = SHARDS.into_iter().zip(placement).filter(|(_, nodes)| nodes.contains(&node));
        let expected: BTreeSet<_> = placed.map(|(shard, _)| shard).chain([1]).collect();
        wait_for(&format!("{} to delete its other replicas", process.name), async || {
            let stored = failpoints::status(Arc::new(Tcp), &process.gateway).await?;
            if stored.keys().eq(&expected) { Ok(()) } else { Err(format!("{:?}", stored.keys())) }
        })
        .await;
    }
}

/// Drains the other nodes, which leaves every shard on these three.
async fn gather_on(cluster: &CustomCluster, nodes: [usize; 3]) {
    let operator = client(cluster, 0);
    for node in nodes {
        operator.set_node_state(NODES[node], NodeState::Active).await.unwrap();
    }
    for node in (0..NODES.len()).filter(|node| !nodes.contains(node)) {
        operator.set_node_state(NODES[node], NodeState::Draining).await.unwrap();
    }
    wait_placed(cluster, [nodes; 6]).await;
}

/// Imports accounts with this many sessions each.
async fn import(client: &Client, users: &TestUsers, accounts: usize, sessions: u32) {
    let keys: Vec<_> = (0..sessions).map(|_| users.new_device().key()).collect();
    let info = device(&Device { display_name: vec![b'x'; DISPLAY_NAME_BYTES_MAX], ..device_info("web") });
    let bundle = |number| {
        let account = AccountId::new(format!("user{number}").as_bytes()).unwrap();
        let mut digest = set_digest::empty(&account);
        let mut records = Vec::<SessionRecord>::new();
        for (seq, key) in (1..).zip(&keys) {
            let session = SessionId(users.request_id().0);
            digest = set_digest::next_from_parts(&digest, seq, [(session, seq, *key)], []);
            records.push(SessionRecord {
                session: raw(session.as_bytes()),
                seq,
                device_key: raw(key.as_bytes()),
                role: if seq == 1 { Role::Primary } else { Role::Companion }.into(),
                device: Some(info.clone()),
                linked_by: records.first().map(|primary| primary.session.clone()).unwrap_or_default(),
                key_generation: 1,
                record_version: 1,
                ..SessionRecord::default()
            });
        }
        AccountBundle {
            account: raw(account.as_bytes()),
            home_region: "eu".into(),
            home_epoch: 1,
            auth_epoch: 1,
            set_version: sessions.into(),
            set_digest: raw(digest.as_bytes()),
            next_session_seq: u64::from(sessions) + 1,
            companion_limit: COMPANION_LIMIT_MAX,
            claim: raw(users.request_id().as_bytes()),
            sessions: records,
            ..AccountBundle::default()
        }
    };
    for page in (0..accounts).map(bundle).collect::<Vec<_>>().chunks(16) {
        install_all(client, b"first", page.to_vec()).await;
    }
}

async fn install_all(client: &Client, export_id: &[u8], bundles: Vec<AccountBundle>) {
    for (_, result) in install(client, "", export_id, Ok(bundles)).await.unwrap() {
        assert!(matches!(result, ImportResult::Installed(_)), "{result:?}");
    }
}

type Export = BTreeMap<AccountId, AccountBundle>;

async fn export(client: &Client) -> Export {
    let mut stream = client.export_accounts(None);
    let mut accounts = Export::new();
    while let Some(page) = stream.next().await.unwrap() {
        for account in page.accounts {
            assert!(accounts.insert(AccountId::new(&account.account).unwrap(), account).is_none(), "a duplicate");
        }
    }
    accounts
}

/// Compares all but the counters that a recovery advances.
#[track_caller]
fn assert_same_accounts(found: &Export, expected: &Export) {
    assert_eq!(found.keys().collect::<Vec<_>>(), expected.keys().collect::<Vec<_>>());
    for (found, expected) in found.values().zip(expected.values()) {
        assert_eq!((&found.set_digest, &found.sessions), (&expected.set_digest, &expected.sessions));
    }
}

/// Starts a backup with so small a window that the node reads no further than its first pages.
async fn start_stalled_backup(cluster: &CustomCluster, node: usize) -> Streaming<TakeBackupReply> {
    let endpoint = Endpoint::from_shared(format!("http://{}", cluster.nodes[node].gateway)).unwrap();
    let channel = endpoint.initial_stream_window_size(16 << 10).connect().await.unwrap();
    wait_for("a backup to start", async || {
        let started = BackupsClient::new(channel.clone()).take_backup(TakeBackupRequest::default()).await;
        started.map(tonic::Response::into_inner).map_err(|status| status.to_string())
    })
    .await
}

async fn read_to_end(mut stream: Streaming<TakeBackupReply>) -> Result<Vec<TakeBackupReply>, Status> {
    let mut messages = Vec::new();
    while let Some(message) = stream.message().await? {
        messages.push(message);
    }
    Ok(messages)
}

fn wipe(cluster: &mut CustomCluster, nodes: std::ops::Range<usize>) {
    for node in &mut cluster.nodes[nodes] {
        node.kill();
        std::fs::remove_dir_all(node.dir.join("data")).unwrap();
    }
}

#[tokio::test]
async fn node_without_shards_takes_a_backup_that_restores_every_account() {
    run_long_test(5, async {
        let mut cluster = start().await;
        gather_on(&cluster, [0, 1, 2]).await;
        let first = client(&cluster, 0);
        let last = client(&cluster, 5);
        let users = TestUsers::new(&first).await.unwrap();
        import(&first, &users, LARGE_ACCOUNTS, COMPANION_LIMIT_MAX).await;

        // Two nodes read the same replicas, which are all deleted meanwhile.
        let streams = [start_stalled_backup(&cluster, 4).await, start_stalled_backup(&cluster, 5).await];
        gather_on(&cluster, [3, 4, 5]).await;
        for stream in streams {
            let messages = read_to_end(stream).await.unwrap();
            assert!(messages.len() > 3 + SHARDS.len(), "no shard had a second page");
            let summary = verify_backup(messages.into_iter().map(Ok::<_, Infallible>)).unwrap();
            assert_eq!(summary.accounts, LARGE_ACCOUNTS as u64);
        }

        // A restart drops the snapshots.
        let stream = start_stalled_backup(&cluster, 0).await;
        for node in &mut cluster.nodes[3..] {
            node.kill();
            node.spawn().unwrap();
        }
        cluster.wait_ready().await;
        let error = read_to_end(stream).await.map(drop).unwrap_err();
        assert!(error.message().contains("it has dropped its snapshots"), "{error:?}");

        let mut phone = users.register(&last, "ann", "eu").await.unwrap();
        users.link(&mut phone, &last, &last).await.unwrap();
        let before = export(&last).await;
        cluster.succeed("ctl backup key --out backup.key");
        let address = &cluster.nodes[0].gateway;
        cluster.succeed(&format!("ctl backup save backups --backup-key backup.key --plaintext --address {address}"));
        wipe(&mut cluster, 0..6);
        let flags = format!("--config eu-0/kindred.toml --accept-loss {}", users.cluster());
        cluster.succeed(&format!("ctl backup restore backups --backup-key backup.key {flags}"));
        cluster.nodes[0].spawn().unwrap();
        cluster.wait_ready().await;
        assert_same_accounts(&export(&first).await, &before);

        // The restored node has every shard, and sheds some as the others join.
        cluster.nodes[1..].iter_mut().for_each(|node| node.spawn().unwrap());
        wait_topology(&cluster, "the restored node to shed replicas", |topology| {
            let is_spread = topology.shards[1..].iter().all(|shard| shard.members.len() == 3);
            is_spread && topology.nodes.len() == NODES.len() && topology.nodes[0].replicas <= 4
        })
        .await;
        users.link(&mut phone, &last, &first).await.unwrap();

        restore_onto_all_nodes(&mut cluster, &users).await;
        users.link(&mut phone, &last, &first).await.unwrap();
    })
    .await;
}

/// Saves per shard through one node, which relays the others' pages, and divides the backup among all nodes.
async fn restore_onto_all_nodes(cluster: &mut CustomCluster, users: &TestUsers) {
    let before = export(&client(cluster, 5)).await;
    let source = "backups --backup-key backup.key --output json";
    let save = format!("ctl backup save {source} --per-shard --plaintext --address {}", cluster.nodes[5].gateway);
    let saved = json_output(&cluster.run(&save));
    assert!(saved["relayed_shards"].as_u64() > Some(0), "{saved}");
    wipe(cluster, 0..6);
    let flags = format!("--nodes {} --accept-loss {}", NODES.join(","), users.cluster());
    let restore = |node| cluster.run(&format!("ctl backup restore {source} {flags} --config {node}/kindred.toml"));
    let counts = NODES.map(|node| json_output(&restore(node))["accounts"].as_u64().unwrap());
    assert_eq!((counts.iter().sum::<u64>(), counts.iter().filter(|it| **it > 0).count()), (before.len() as u64, 4));
    cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
    cluster.wait_ready().await;
    wait_topology(cluster, "every shard to have three voters", |topology| {
        let voters = topology.shards.iter().map(|shard| shard.members.iter().filter(|member| member.votes).count());
        voters.eq([3; 1 + SHARDS.len()])
    })
    .await;
    assert_same_accounts(&export(&client(cluster, 0)).await, &before);
}

const RECOVER: &str = "recover --config eu-0/kindred.toml";
const OTHER_SURVIVORS: &str = "--also eu-1/data --also eu-2/data";

/// Returns the JSON of a dry run, and its exit code.
fn dry_run(cluster: &CustomCluster, flags: &str) -> (Value, i32) {
    let output = cluster.run(&format!("{RECOVER} --output json {flags}"));
    (serde_json::from_slice(&output.stdout).unwrap(), output.status.code().unwrap())
}

/// Checks what `kindred recover` says while shards 100 and 10001 have no replica.
fn assert_lost_shards_are_named(cluster: &CustomCluster, accept: &str) {
    let (alone, code) = dry_run(cluster, "");
    let named: Vec<_> = alone["lost_shards"].as_array().unwrap().iter().map(|lost| lost["shard"].clone()).collect();
    assert_eq!((json!(named), code), (json!([100, 102, 103, 10_001]), 3));
    let (together, code) = dry_run(cluster, OTHER_SURVIVORS);
    let expected = json!([
        { "shard": 100, "of": "eu", "slots": [[0, 255]], "nodes": NODES[3..] },
        { "shard": 10_001, "of": "directory", "slots": [[512, 1_023]], "nodes": NODES[3..] },
    ]);
    assert_eq!((&together["lost_shards"], code), (&expected, 3));
    let table = String::from_utf8(cluster.run(&format!("{RECOVER} {OTHER_SURVIVORS}")).stdout).unwrap();
    println!("{table}");
    let has_row = |row: &str| table.lines().any(|line| line.split_whitespace().eq(row.split(' ')));
    assert!(has_row("100 eu 0-255 eu-3,eu-4,eu-5") && has_row("10001 directory 512-1023 eu-3,eu-4,eu-5"), "{table}");
    assert!(!table.contains("--accept-loss"), "it offers a command that would be refused");

    let account_shard = "shard 100 (region eu, slots 0-255, last on eu-3, eu-4, eu-5)";
    let directory_shard = "shard 10001 (account directory, slots 512-1023, last on eu-3, eu-4, eu-5)";
    let command = format!("{RECOVER} {OTHER_SURVIVORS} {accept}");
    cluster.fail(&command, 3, &[account_shard, directory_shard, "--abandon-shards 100,10001"]);
    cluster.fail(&format!("{command} --abandon-shards 100"), 3, &[directory_shard]);
    cluster.fail(&format!("{command} --abandon-shards 100,101,10001"), 3, &["shard 101", "has a surviving replica"]);
    cluster.fail(&format!("{command} --abandon-shards 7,100,10001"), 3, &["shard 7", "no such shard"]);
    assert_eq!(dry_run(cluster, OTHER_SURVIVORS).0["shards"], together["shards"], "a refusal changed something");
}

#[tokio::test]
async fn recovery_gathers_shards_and_abandons_only_those_named() {
    run_long_test(4, async {
        let mut cluster = start().await;
        let first = client(&cluster, 0);
        let placement = [[3, 4, 5], [0, 3, 4], [1, 4, 5], [2, 3, 5], [0, 1, 2], [3, 4, 5]];
        for (shard, nodes) in SHARDS.into_iter().zip(placement) {
            first.move_shard(shard, &nodes.map(|node| NODES[node].to_owned())).await.unwrap();
        }
        wait_placed(&cluster, placement).await;
        let users = TestUsers::new(&first).await.unwrap();
        import(&first, &users, 32, 2).await;
        let before = export(&first).await;
        wait_for("every replica to have the accounts", async || {
            let mut applied = BTreeMap::<u32, BTreeSet<u64>>::new();
            for node in &cluster.nodes {
                for (shard, replica) in failpoints::status(Arc::new(Tcp), &node.gateway).await? {
                    applied.entry(shard).or_default().insert(replica.applied_index);
                }
            }
            if applied.values().all(|indexes| indexes.len() == 1) { Ok(()) } else { Err(format!("{applied:?}")) }
        })
        .await;
        cluster.nodes.iter_mut().for_each(|node| node.kill());
        let accept = format!("--accept-loss {}", users.cluster());
        assert_lost_shards_are_named(&cluster, &accept);

        // With a fourth data directory, nothing is missing. It becomes the survivor, so the others stay as they are.
        let others = format!("--also eu-0/data {OTHER_SURVIVORS}");
        cluster.succeed(&format!("recover --config eu-3/kindred.toml {others} {accept}"));
        cluster.nodes[3].spawn().unwrap();
        cluster.wait_ready().await;
        assert_same_accounts(&export(&client(&cluster, 3)).await, &before);
        wipe(&mut cluster, 3..6);

        let command = format!("{RECOVER} {OTHER_SURVIVORS} --abandon-shards 100,10001");
        assert!(cluster.succeed(&command).contains(&format!("{command} {accept}")));
        let done = json_output(&cluster.run(&format!("{command} {accept} --output json")));
        let (lost, kept): (Export, Export) = before.into_iter().partition(|(id, _)| id.slot().0 < 256);
        let counts = ["accounts", "abandoned_accounts", "missing"].map(|key| done[key].clone());
        assert_eq!((json!(counts), lost.is_empty()), (json!([kept.len(), lost.len(), 0]), false));
        wipe(&mut cluster, 1..3);
        cluster.nodes[..4].iter_mut().for_each(|node| node.spawn().unwrap());
        cluster.wait_ready().await;
        let other = client(&cluster, 3);
        assert_same_accounts(&export(&other).await, &kept);
        assert_verdicts(&other, &kept, &ValidationResult::Valid).await;
        assert_verdicts(&other, &lost, &ValidationResult::Undetermined("ACCOUNT_NOT_FOUND".into())).await;
        for account in kept.keys().chain(lost.keys()) {
            let stranger = users.new_device();
            let info = device_info("phone");
            let refused = other.register(&stranger, account, &info, "eu", users.request_id()).await.map(drop);
            assert_eq!(refused.unwrap_err().reason(), Some(Reason::AccountExists), "{account}");
        }

        // The empty shard takes new accounts, and the lost ones from an export.
        let is_in_shard = |name: &String| AccountId::new(name.as_bytes()).unwrap().slot().0 < 256;
        let name = (0..u32::MAX).map(|number| format!("new{number}")).find(is_in_shard).unwrap();
        let mut phone = users.register(&other, &name, "eu").await.unwrap();
        users.link(&mut phone, &other, &first).await.unwrap();
        install_all(&other, b"second", lost.values().cloned().collect()).await;
        assert_verdicts(&other, &lost, &ValidationResult::Valid).await;
    })
    .await;
}

async fn assert_verdicts(client: &Client, accounts: &Export, expected: &ValidationResult) {
    for (id, account) in accounts {
        let session = SessionId::from_slice(&account.sessions[0].session).unwrap();
        assert_eq!(&wait_verdict(client, id, &session).await.unwrap(), expected, "{id}");
    }
}
