//! What a backup holds, and what a cluster does after a restore. The backup stays in memory; files are tested with
//! `kindred ctl backup`.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;

use futures::future::{join_all, select};
use kindred_client::{Client, Error, Gateway, LinkedDevice, Operator, RetryPolicy, Verdict, env};
use kindred_config::region_keys::KekFile;
use kindred_core::cluster::settings::{self, Settings};
use kindred_core::cluster::shard_map::{ShardMap, Stage};
use kindred_core::cluster::slots::Slots;
use kindred_core::disaster_recovery::incarnation;
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::state::{Key, Record, View as _};
use kindred_node::vault::KekVault;
use kindred_replica::disaster_recovery::{self, RecoveryReport};
use kindred_replica::restore::{self, Replay, RestoreTarget};
use kindred_replica::state::FIRST_GENERATION;
use kindred_rocks::RocksEngine;
use kindred_store::engine::{Column, Engine, Read as _};
use kindred_store::simulated::SimEngine;
use kindred_store::state::StateView;
use kindred_store::{codec, keys};
use kindred_test_support::fuzz;
use kindred_tests::failpoints::pb::points_client::PointsClient;
use kindred_tests::failpoints::pb::{HoldRequest, Reached};
use kindred_tests::users::wait_verdict;
use kindred_tests::{Cluster, REGIONS, TestUsers, ValidationResult, WAIT_TIMEOUT, run_long_test, run_test};
use kindred_wire::net::channel;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{
    BackupChunk, BackupHeader, BackupRecord, BackupShard, BackupTrailer, TakeBackupReply,
};
use kindred_wire::reason::Reason;
use kindred_wire::token::Audience;
use prost::Message as _;
use tonic::Streaming;

use crate::support::{TestAccount, ctl, net, start_with_users, wait_for, wait_logged, wait_unready};

/// The node that takes the backups. It leads neither [`SOURCE`] nor [`DESTINATION`].
const TAKER: usize = 2;
const SOURCE: ShardId = ShardId(100);
const DESTINATION: ShardId = ShardId(200);
/// The shard that the first split creates.
const SPLIT: ShardId = ShardId(10_000);

type Backup = Vec<TakeBackupReply>;

fn operator(cluster: &Cluster, node: usize) -> Client {
    Client::connect(net(&cluster.tls_dir(), "operator"), &[cluster.nodes[node].gateway.clone()]).unwrap()
}

async fn try_backup(cluster: &Cluster, node: usize) -> Result<Backup, Error> {
    let client = operator(cluster, node).with_retry_policy(RetryPolicy { attempts: 1, ..RetryPolicy::default() });
    let mut stream = client.take_backup().await?;
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await? {
        messages.push(message);
    }
    Ok(messages)
}

async fn backup(cluster: &Cluster, node: usize) -> Backup {
    wait_for("a backup", async || try_backup(cluster, node).await.map_err(|error| error.to_string())).await
}

fn messages(backup: &[TakeBackupReply]) -> impl Iterator<Item = Result<TakeBackupReply, Infallible>> {
    backup.iter().cloned().map(Ok)
}

fn target(cluster: &Cluster, name: &str) -> RestoreTarget {
    let keks = KekFile::read(&cluster.root().join("keys")).unwrap().keks();
    RestoreTarget {
        name: name.into(),
        region: RegionIndex(0),
        settings: Settings::of_map(&cluster.shard_map()),
        vault: Arc::new(KekVault { keks, env: env::real() }),
        min_incarnation: 0,
        archive: None,
        is_drill: false,
    }
}

fn restore(engine: &dyn Engine, backup: &[TakeBackupReply], target: &RestoreTarget) -> Result<RecoveryReport, String> {
    let restored = restore::verify_backup(messages(backup)).and_then(|summary| {
        restore::restore(engine, &Replay::plan(&summary, None)?, target, messages(backup), &env::real(), &mut |_| {})
    });
    restored.map_err(|error| error.to_string())
}

fn data_dir(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].config().with_file_name("data")
}

/// Restores into a scratch disk and returns each account's sessions. Asserts that no account is in two shards.
fn restored_sessions(cluster: &Cluster, backup: &[TakeBackupReply]) -> BTreeMap<AccountId, Vec<SessionId>> {
    let disk = SimEngine::new();
    let mut found = BTreeMap::new();
    let report = restore(&*disk, backup, &target(cluster, "scratch")).unwrap();
    let map = disaster_recovery::latest_map(&[&*disk], &cluster.shard_map()).unwrap();
    for (shard, _) in map.shards() {
        for account in StateView::new(&*disk, shard, FIRST_GENERATION).accounts(None, usize::MAX).unwrap() {
            assert_eq!(map.account(account.home, &account.id), Some(shard), "{}", account.id);
            let sessions = account.sessions.iter().map(|session| session.id).collect();
            assert_eq!(found.insert(account.id.clone(), sessions), None, "{} is duplicated", account.id);
        }
    }
    assert_eq!((report.accounts, report.missing), (found.len() as u64, 0));
    found
}

fn has_record(backup: &[TakeBackupReply], shard: ShardId, key: &Key) -> bool {
    let wanted = keys::state(shard, 0, key).split_off(keys::state_range(shard, 0).0.len());
    backup.iter().any(|message| match &message.part {
        Some(Part::Chunk(chunk)) => chunk.shard == shard.0 && chunk.records.iter().any(|record| record.key == wanted),
        _ => false,
    })
}

/// Stops [`TAKER`]'s replica of a region's shard from applying entries, until the result is dropped.
async fn make_lag(cluster: &Cluster, users: &TestUsers, region: usize, name: &str) -> Streaming<Reached> {
    let home = cluster.client(&[region]).unwrap();
    let abroad = cluster.client(&[1 - region]).unwrap();
    let mut phone = users.register(&home, name, REGIONS[region]).await.unwrap();
    let mut points = PointsClient::new(channel(cluster.net.clone(), &cluster.nodes[TAKER].gateway).unwrap());
    let hold = HoldRequest { point: "link.applied".into(), account: name.to_owned().into() };
    let mut reached = points.hold(hold).await.unwrap().into_inner();
    reached.message().await.unwrap();
    users.link(&mut phone, &abroad, &home).await.unwrap();
    reached.message().await.unwrap();
    // An acknowledged write that the replica has not applied.
    home.set_limit(&phone, 9, users.request_id()).await.unwrap();
    reached
}

async fn move_account(client: &Client, users: &TestUsers, account: &AccountId, region: &str) {
    Operator { client, account, request: users.request_id() }.move_to(region).await.unwrap();
    wait_for("the account to move", async || match client.sessions(account, region).await {
        Ok(reply) if reply.home_region == region => Ok(()),
        other => Err(format!("{other:?}")),
    })
    .await;
}

#[tokio::test]
async fn backup_waits_for_a_lagging_destination() {
    run_test(async {
        let (cluster, all, users) = start_with_users().await;
        let mut ann = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        let lag = make_lag(&cluster, &users, 1, "bob").await;
        move_account(&operator(&cluster, 0), &users, &ann.phone.account, REGIONS[1]).await;
        ann.link(&users, &cluster, &[1], &[1]).await;

        // The node's own disk now has the account in neither shard.
        let error = try_backup(&cluster, TAKER).await.unwrap_err();
        assert!(error.to_string().contains("no up-to-date replica of shard 200"), "{error}");
        drop(lag);
        let backup = backup(&cluster, TAKER).await;
        assert_eq!(restored_sessions(&cluster, &backup)[&ann.phone.account], ann.sessions);
    })
    .await;
}

#[tokio::test]
async fn backup_keeps_an_account_that_moves_to_a_shard_already_read() {
    run_long_test(2, async {
        let (cluster, all, users) = start_with_users().await;
        // Which entries the source has applied when it is read depends on scheduling, so try until it has released ann.
        for round in 0..20 {
            let mut ann = TestAccount::new(users.register(&all, &format!("ann{round}"), REGIONS[0]).await.unwrap());
            ann.link(&users, &cluster, &[0], &[0]).await;
            let id = &ann.phone.account;
            let lag = make_lag(&cluster, &users, 0, &format!("bob{round}")).await;
            let both = select(Box::pin(try_backup(&cluster, TAKER)), Box::pin(try_backup(&cluster, TAKER)));
            let (refused, waiting) = both.await.factor_first();
            assert_eq!(refused.unwrap_err().reason(), Some(Reason::Overloaded), "one backup at a time");
            move_account(&operator(&cluster, 0), &users, id, REGIONS[1]).await;
            ann.assert_valid(&cluster, &[0, 1]).await;
            drop(lag);
            let Ok(backup) = waiting.await else { continue };
            assert_eq!(restored_sessions(&cluster, &backup)[id], ann.sessions);
            let has_arrived =
                [Key::Account, Key::StagedPayload].map(|key| has_record(&backup, DESTINATION, &key(id.clone())));
            if has_record(&backup, SOURCE, &Key::Moved(id.clone())) && has_arrived == [false; 2] {
                return;
            }
        }
        panic!("no backup overlapped a whole migration");
    })
    .await;
}

/// An account name whose slot is in `slots`.
fn name_in(slots: std::ops::Range<u16>) -> String {
    let is_in_slots = |name: &String| slots.contains(&AccountId::new(name.as_bytes()).unwrap().slot().0);
    (0..u32::MAX).map(|number| format!("user{number}")).find(is_in_slots).unwrap()
}

/// The shard that the account leaves and the one that it reaches are read first. The shard that takes over its slot is
/// read last, when the slot no longer has the account.
#[tokio::test]
async fn backup_keeps_an_account_that_leaves_a_slot_before_the_slot_migrates() {
    run_long_test(2, async {
        let (cluster, all, users) = start_with_users().await;
        ctl(&cluster, &["shard", "split", "100"]).await.unwrap().unwrap();
        // The lowest slots migrate first.
        let ann = TestAccount::new(users.register(&all, &name_in(512..520), REGIONS[0]).await.unwrap());
        let client = operator(&cluster, 0);
        let lag = make_lag(&cluster, &users, 0, &name_in(0..512)).await;
        let both = select(Box::pin(try_backup(&cluster, TAKER)), Box::pin(try_backup(&cluster, TAKER)));
        let (_, waiting) = both.await.factor_first();
        move_account(&client, &users, &ann.phone.account, REGIONS[1]).await;
        client.move_slots(SPLIT.0, Some(SOURCE.0), client.topology().await.unwrap().map_epoch).await.unwrap();
        wait_for("the slots to migrate", async || {
            let shards = client.topology().await.map_err(|error| error.to_string())?.shards;
            let is_empty = shards.iter().any(|shard| shard.shard == SPLIT.0 && shard.slots == 0);
            if is_empty { Ok(()) } else { Err(format!("{shards:?}")) }
        })
        .await;
        drop(lag);
        let taken = match waiting.await {
            Ok(taken) => taken,
            Err(_) => backup(&cluster, TAKER).await,
        };
        assert_eq!(restored_sessions(&cluster, &taken).get(&ann.phone.account), Some(&ann.sessions));
    })
    .await;
}

/// A backup of one region, whose two shards have only these maps.
fn backup_of_maps(source: &ShardMap, split: &ShardMap) -> Backup {
    let header = BackupHeader {
        format: 1,
        cluster: vec![7; 16].into(),
        cluster_version: 1,
        settings: Settings::of_map(source).0,
        shards: [1, SOURCE.0, SPLIT.0].map(|shard| BackupShard { shard, term: 1, index: 1 }).into(),
        ..BackupHeader::default()
    };
    let mut parts = vec![Part::Header(header)];
    let mut trailer = BackupTrailer::default();
    for (shard, map) in [(SOURCE, source), (SPLIT, split)] {
        let key = keys::state(shard, 0, &Key::Map).split_off(keys::state_range(shard, 0).0.len());
        let record = BackupRecord { key: key.into(), value: codec::encode_record(&Record::Map(Box::new(map.clone()))) };
        trailer.records += 1;
        trailer.bytes += (record.key.len() + record.value.len()) as u64;
        parts.push(Part::Chunk(BackupChunk { shard: shard.0, records: vec![record] }));
    }
    parts.into_iter().chain([Part::Trailer(trailer)]).map(|part| TakeBackupReply { part: Some(part) }).collect()
}

#[test]
fn fenced_slots_count_only_until_the_destination_knows_of_the_fence() {
    let started = ShardMap::initial(&["eu".into()], 1).split(SOURCE).unwrap().with_stage(Stage::Moving);
    let mut fenced = ShardMap { epoch: started.epoch + 1, ..started.clone() };
    let moved = Slots::range(512..640);
    fenced.regions[0].shards = vec![(SOURCE, started.slots(SOURCE).without(&moved)), (SPLIT, moved)];
    let merged_back = ShardMap { epoch: started.epoch + 20, transfer: None, ..started.clone() };
    let verify = |split| restore::verify_backup(messages(&backup_of_maps(&fenced, split)));
    verify(&started).unwrap();
    verify(&fenced).unwrap();
    // The source's copy lacks the writes that the destination acknowledged before it gave the slots back.
    let error = verify(&merged_back).unwrap_err().to_string();
    assert!(error.contains("no shard has all of slots"), "{error}");
}

#[tokio::test]
async fn backups_during_moves_and_a_split_have_every_account_once() {
    run_long_test(2, async {
        let (cluster, all, users) = start_with_users().await;
        let mut expected = BTreeMap::new();
        for number in 0..24 {
            let phone = users.register(&all, &format!("a{number}"), REGIONS[0]).await.unwrap();
            expected.insert(phone.account, vec![phone.session]);
        }
        let client = operator(&cluster, 0);
        let is_done = Cell::new(false);
        let keep_moving = async |account: &AccountId| {
            for region in REGIONS.iter().cycle().skip(1).take_while(|_| !is_done.get()) {
                move_account(&client, &users, account, region).await;
            }
        };
        let keep_backing_up = async {
            for args in [&["shard", "split", "100"][..], &["shard", "merge", "10000", "--into", "100"]] {
                let command = ctl(&cluster, args);
                for node in (0..3).cycle() {
                    let was_finished = command.is_finished();
                    assert_eq!(restored_sessions(&cluster, &backup(&cluster, node).await), expected);
                    if was_finished {
                        break;
                    }
                }
                command.await.unwrap().unwrap();
            }
            is_done.set(true);
        };
        tokio::join!(join_all(expected.keys().take(4).map(keep_moving)), keep_backing_up);
    })
    .await;
}

#[tokio::test]
async fn backup_needs_an_operator_and_a_quorum_and_is_logged() {
    run_test(async {
        let (mut cluster, all, _) = start_with_users().await;
        assert_eq!(all.take_backup().await.err().and_then(|error| error.reason()), Some(Reason::CallerNotAllowed));
        cluster.nodes[0].kill();
        let summary = restore::verify_backup(messages(&backup(&cluster, TAKER).await)).unwrap();
        let line = wait_logged(&cluster.nodes[TAKER], r#"Backups/TakeBackup" outcome="OK""#).await;
        assert!(line.contains(&format!(r#"counts="exported={}""#, summary.records)), "{line}");
        assert!(line.contains(r#"operator="operator""#), "{line}");

        cluster.nodes[1].kill();
        let error = try_backup(&cluster, TAKER).await.unwrap_err();
        assert_eq!(error.reason(), Some(Reason::ShardUnavailable));
        assert!(error.to_string().contains("has no quorum"), "{error}");
    })
    .await;
}

async fn token(client: &Client, users: &TestUsers, device: &LinkedDevice) -> String {
    client.renew_token(device, Audience::Edge, || 0, users.request_id()).await.unwrap().token.unwrap().jwt
}

async fn wait_gateway(gateway: &Gateway, token: &str, is_expected: fn(&Verdict) -> bool) {
    wait_for("the gateway's verdict", async || match gateway.check(token) {
        verdict if is_expected(&verdict) => Ok(()),
        verdict => Err(format!("{verdict:?}")),
    })
    .await;
}

#[tokio::test]
async fn devices_and_gateways_continue_after_a_restore() {
    run_long_test(2, async {
        let (mut cluster, all, users) = start_with_users().await;
        let gateway = Gateway::start(&all, &env::real(), Default::default()).unwrap();
        let mut ann = TestAccount::new(users.register(&all, "ann", REGIONS[1]).await.unwrap());
        ann.link(&users, &cluster, &[0], &[0]).await;
        let stolen = users.link(&mut ann.phone, &all, &all).await.unwrap().companion;
        let phone_token = token(&all, &users, &ann.phone).await;
        let stolen_token = token(&all, &users, &stolen).await;
        wait_gateway(&gateway, &stolen_token, |verdict| matches!(verdict, Verdict::Valid(_))).await;
        let backup = backup(&cluster, TAKER).await;

        // The backup lacks a link and a sign-out.
        let late = users.link(&mut ann.phone, &all, &all).await.unwrap();
        let late_token = token(&all, &users, &late.companion).await;
        all.unlink(&ann.phone, &stolen.session, users.request_id()).await.unwrap();
        wait_gateway(&gateway, &stolen_token, |verdict| matches!(verdict, Verdict::SignedOut(_))).await;
        cluster.kill_all();
        (0..2).for_each(|node| cluster.nodes[node].wipe().unwrap());
        let to = target(&cluster, &cluster.nodes[0].name);
        let report = restore(&*RocksEngine::open(&data_dir(&cluster, 0)).unwrap(), &backup, &to).unwrap();
        assert_eq!((report.incarnation, report.accounts), (16, 1));

        // Node 2 still has its data.
        cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
        wait_unready(&cluster.nodes[2].operations, "recovered without this data directory").await;
        cluster.nodes[2].kill();
        cluster.nodes[2].wipe().unwrap();
        cluster.nodes[2].spawn().unwrap();
        cluster.wait_converged(&[0, 1, 2]).await.unwrap();
        ann.assert_valid(&cluster, &[0, 1, 2]).await;
        wait_for("the gateway to replay the sign-out", async || {
            let verdict = wait_verdict(&all, &stolen.account, &stolen.session).await.unwrap();
            if verdict == ValidationResult::SignedOut { Ok(()) } else { Err(format!("{verdict:?}")) }
        })
        .await;
        let lost = &late.companion;
        let renewal = all.renew_token_with_previous(lost, Audience::Edge, &late_token, || 0, users.request_id()).await;
        assert_eq!(renewal.unwrap_err().reason(), Some(Reason::ProofInvalid));
        ann.link(&users, &cluster, &[2], &[1]).await;
        for token in [phone_token, late_token, token(&all, &users, &ann.phone).await] {
            wait_gateway(&gateway, &token, |verdict| matches!(verdict, Verdict::Valid(_))).await;
        }
        let sessions = all.sessions(&ann.phone.account, "").await.unwrap().sessions;
        assert_eq!(sessions.iter().map(|session| incarnation::of(session.seq)).collect::<Vec<_>>(), [0, 0, 16]);

        // A backup of the restored cluster is restored above it.
        let again = self::backup(&cluster, 1).await;
        assert_eq!(restore(&*SimEngine::new(), &again, &to).unwrap().incarnation, 32);
        assert_eq!(restored_sessions(&cluster, &again)[&ann.phone.account], ann.sessions);
    })
    .await;
}

#[tokio::test]
async fn interrupted_restore_is_not_served_and_can_be_repeated_under_a_new_name() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        let mut ann = TestAccount::new(users.register(&all, "ann", REGIONS[1]).await.unwrap());
        let backup = backup(&cluster, TAKER).await;
        cluster.kill_all();
        cluster.add(REGIONS[0], 0).unwrap();
        cluster.nodes[3].kill();
        let dir = data_dir(&cluster, 3);
        let to = target(&cluster, &cluster.nodes[3].name);
        let _ = std::fs::remove_dir_all(&dir);

        let summary = restore::verify_backup(messages(&backup)).unwrap();
        let broken = backup[..backup.len() - 1].iter().cloned().map(Ok).chain([Err("the download failed")]);
        let replay = Replay::plan(&summary, None).unwrap();
        let failed =
            restore::restore(&*RocksEngine::open(&dir).unwrap(), &replay, &to, broken, &env::real(), &mut |_| {});
        assert_eq!(failed.unwrap_err().to_string(), "the download failed");
        cluster.nodes[3].spawn().unwrap();
        assert_eq!(cluster.nodes[3].wait_exit(WAIT_TIMEOUT).await.unwrap().code(), Some(2));
        wait_logged(&cluster.nodes[3], "a restore into the data directory did not finish").await;

        let to = RestoreTarget { min_incarnation: 17, ..to };
        assert_eq!(restore(&*RocksEngine::open(&dir).unwrap(), &backup, &to).unwrap().incarnation, 32);
        let twice = restore(&*RocksEngine::open(&dir).unwrap(), &backup, &to).unwrap_err();
        assert!(twice.contains("already belongs to a cluster"), "{twice}");
        cluster.nodes[3].spawn().unwrap();
        ann.assert_valid(&cluster, &[3]).await;
        ann.link(&users, &cluster, &[3], &[3]).await;
        wait_for("the registry to list only the restored node", async || {
            let nodes = operator(&cluster, 3).topology().await.map_err(|error| error.to_string())?.nodes;
            if nodes.iter().map(|node| &node.name).eq([&to.name]) { Ok(()) } else { Err(format!("{nodes:?}")) }
        })
        .await;
    })
    .await;
}

#[track_caller]
fn assert_refused(backup: &[TakeBackupReply], target: &RestoreTarget, cause: &str) {
    let disk = SimEngine::new();
    let error = restore(&*disk, backup, target).unwrap_err();
    assert!(error.contains(cause), "expected `{cause}`: {error}");
    assert!(Column::ALL.iter().all(|column| disk.last(*column, &[], &[0xFF; 8]).unwrap().is_none()), "it wrote");
}

fn header(backup: &mut Backup) -> &mut BackupHeader {
    let Some(Part::Header(header)) = &mut backup[0].part else { panic!("no header") };
    header
}

fn chunk(backup: &mut Backup) -> &mut BackupChunk {
    let Some(Part::Chunk(chunk)) = &mut backup[1].part else { panic!("no chunk") };
    chunk
}

#[tokio::test]
async fn damaged_backup_or_wrong_configuration_is_refused_before_writing() {
    run_test(async {
        let (mut cluster, all, users) = start_with_users().await;
        users.register(&all, "ann", REGIONS[1]).await.unwrap();
        let good = backup(&cluster, TAKER).await;
        let to = target(&cluster, "a");
        cluster.kill_all();
        assert_eq!(restore::verify_backup(messages(&good)).unwrap().accounts, 1);
        (1..good.len()).for_each(|kept| assert_refused(&good[..kept], &to, "truncated"));
        type Damage = fn(&mut Backup);
        let damages: [(Damage, &str); 14] = [
            (|backup| backup.clear(), "does not begin with a header"),
            (|backup| backup.insert(1, backup[0].clone()), "second header"),
            (|backup| backup.push(backup[1].clone()), "follows its trailer"),
            (|backup| backup[1].part = None, "unknown kind"),
            (|backup| drop(backup.remove(2)), "its trailer counts"),
            (|backup| backup.swap(1, 2), "order of the keys"),
            (|backup| backup.insert(1, backup[1].clone()), "order of the keys"),
            (|backup| chunk(backup).shard = 7, "does not list shard 7"),
            (|backup| chunk(backup).records[0].value = vec![1; 20].into(), "checksum"),
            (|backup| chunk(backup).records[0].value = chunk(backup).records[1].value.clone(), "kind of a record"),
            (|backup| header(backup).cluster_version = 99, "binary is too old"),
            (|backup| header(backup).format = 2, "binary is too old"),
            (|backup| header(backup).shards[0].index = u64::MAX, "list of shards"),
            (
                |backup| drop(header(backup).settings.insert(settings::SHARDS_PER_REGION.into(), "2".into())),
                "shard map",
            ),
        ];
        for (damage, cause) in damages {
            let mut damaged = good.clone();
            damage(&mut damaged);
            assert_refused(&damaged, &to, cause);
        }

        let regions = REGIONS.map(String::from);
        for (settings, key) in [
            (Settings::of_map(&ShardMap::initial(&regions[1..], 1)), settings::REGIONS),
            (Settings::of_map(&ShardMap::initial(&regions, 2)), settings::SHARDS_PER_REGION),
            (to.settings.clone().with(settings::CLUSTER_ID, "00".repeat(16)), settings::CLUSTER_ID),
            (to.settings.clone().with(settings::ISSUER, "https://other.example"), settings::ISSUER),
        ] {
            assert_refused(&good, &RestoreTarget { settings, ..to.clone() }, key);
        }
        for (regions, cause) in [(&regions[..], "cannot decrypt"), (&["atlantis".to_owned()][..], "no key for any")] {
            let vault = Arc::new(KekVault { keks: KekFile::generate(regions, &env::real()).keks(), env: env::real() });
            assert_refused(&good, &RestoreTarget { vault, ..to.clone() }, cause);
        }
        assert_refused(&good, &RestoreTarget { min_incarnation: u64::MAX, ..to.clone() }, "the limit is 4095");
        assert_mutations_never_panic(&good, &to);
    })
    .await;
}

/// A mutated backup is refused, or else restores to the same number of accounts.
fn assert_mutations_never_panic(good: &Backup, target: &RestoreTarget) {
    for (seed, (at, message)) in (0..).zip(good.iter().enumerate()) {
        let mut mutator = fuzz::Mutator::new(seed, vec![message.encode_to_vec()]);
        for _ in 0..fuzz::rounds(200) {
            let Ok(mutated) = TakeBackupReply::decode(&mutator.mutated()[..]) else { continue };
            let backup = [&good[..at], &[mutated], &good[at + 1..]].concat();
            if let Ok(report) = restore(&*SimEngine::new(), &backup, target) {
                assert_eq!(report.accounts, 1);
            }
        }
    }
}
