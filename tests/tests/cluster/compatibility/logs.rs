//! The Raft logs that each release wrote. A node may have applied an entry that its peer applies only after an upgrade,
//! so today's state machine must give every released entry the effect that it had in its release.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::state_machine::apply::apply;
use kindred_core::state_machine::command::{Command, Entry};
use kindred_launcher::get_metrics;
use kindred_replica::raft::codec::Compact as _;
use kindred_replica::raft::types::LogEntry;
use kindred_replica::state::decode_position;
use kindred_rocks::RocksEngine;
use kindred_store::codec::{self, Kind};
use kindred_store::engine::{Column, Durability, Engine as _, Read};
use kindred_store::keys::{self, MetaKey};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use kindred_tests::cluster::make_certificates;
use kindred_tests::dev::DevCluster;
use kindred_tests::http::metric;
use kindred_tests::{REGIONS, kindred, run_long_test};
use openraft::EntryPayload;

use super::RELEASES;
use super::fixtures::{Fixtures, hold_stored_addresses, start};
use crate::support::{json_output, wait_for};

const METADATA_SHARD: ShardId = ShardId(1);
/// The shard whose leader `scripts/fixtures/unequal-logs` kills under load.
const LOADED_SHARD: ShardId = ShardId(100);
/// One comparison of each of four shards with each of two peers.
const COMPARISONS_PER_NODE: f64 = 8.0;

/// A shard's replica in a stopped node's data directory.
struct StoredReplica {
    disk: Arc<RocksEngine>,
    shard: ShardId,
    generation: u32,
    applied: u64,
    /// The entries that have commands, by index.
    log: BTreeMap<u64, Entry>,
}

impl StoredReplica {
    fn open(fixtures: &Fixtures, region: &str, shard: ShardId) -> Self {
        let data = fixtures.path(&format!("cluster/{region}-0/data"));
        let disk = RocksEngine::open_read_only(&data).unwrap().unwrap();
        let position = disk.get(Column::Meta, &keys::meta(shard, MetaKey::Applied)).unwrap().unwrap();
        let (generation, applied) = decode_position(&position).unwrap();
        let mut log = BTreeMap::new();
        for (_, record) in disk.scan(Column::Log, &keys::log(shard, 0), &keys::log_end(shard), usize::MAX).unwrap() {
            let entry = LogEntry::decode(codec::unwrap_record(Kind::Entry, &record).unwrap()).unwrap();
            if let EntryPayload::Normal(data) = entry.payload {
                log.insert(entry.log_id.index, codec::decode_entry(&data.0).unwrap());
            }
        }
        Self { disk, shard, generation, applied: applied.unwrap().index, log }
    }

    fn view<'a>(&self, disk: &'a dyn Read) -> StateView<'a> {
        StateView::new(disk, self.shard, self.generation)
    }

    /// The number of operators' changes after the entry at `index`.
    fn changes_after(&self, index: u64) -> usize {
        let commands = self.log.range(index + 1..).flat_map(|(_, entry)| &entry.commands);
        commands.filter(|it| matches!(it.command, Command::SetLimit { .. })).count()
    }

    /// Applies the log to an empty state, and compares the result with the state that the release computed. Their
    /// checksums are equal if their records are.
    fn assert_replay_gives_the_state(&self, region: RegionIndex, context: &str) {
        assert!(self.log.range(..=self.applied).next().is_some(), "{context}: no entry was applied");
        let replayed = SimEngine::new();
        for (index, entry) in self.log.range(..=self.applied) {
            let changes = apply(&self.view(&*replayed), entry, *index, region).unwrap().changes;
            replayed.commit(writes(self.shard, self.generation, &changes), Durability::Synced).unwrap();
        }
        let (from, to) = keys::state_range(self.shard, self.generation);
        let records = |disk: &dyn Read| BTreeSet::from_iter(disk.scan(Column::State, &from, &to, usize::MAX).unwrap());
        let released = records(&*self.disk);
        let replayed = records(&*replayed);
        let differences: Vec<_> = released.symmetric_difference(&replayed).collect();
        assert!(differences.is_empty(), "{context}: these records differ: {differences:?}");
    }
}

fn assert_replays_give_the_states(directory: &str) {
    let fixtures = Fixtures::copy(directory);
    let metadata = StoredReplica::open(&fixtures, REGIONS[0], METADATA_SHARD);
    let map = ShardMap::of(&metadata.view(&*metadata.disk)).unwrap();
    let map = map.unwrap_or_else(|| ShardMap::initial(&REGIONS.map(str::to_owned), 1));
    for (shard, home) in map.shards() {
        for region in REGIONS {
            let context = format!("{directory}, shard {} in {region}", shard.0);
            let replica = StoredReplica::open(&fixtures, region, shard);
            replica.assert_replay_gives_the_state(home.unwrap_or(RegionIndex(0)), &context);
        }
    }
}

#[test]
fn released_logs_give_the_released_states() {
    RELEASES.into_iter().for_each(assert_replays_give_the_states);
}

fn assert_logs_are_unequal(fixtures: &Fixtures) {
    let [leader, follower, behind] = REGIONS.map(|region| StoredReplica::open(fixtures, region, LOADED_SHARD));
    let last = |replica: &StoredReplica| *replica.log.keys().last().unwrap();
    assert!(leader.changes_after(leader.applied) > 0, "the leader has applied every change");
    assert!(leader.changes_after(last(&follower)) > 0, "every change is on a majority");
    assert!(last(&behind) + 30 < follower.applied, "no follower is far behind");
}

fn assert_has_acknowledged_writes(fixtures: &Fixtures, dev: &DevCluster) {
    let acknowledged = fixtures.answers("acknowledged");
    assert!(acknowledged.len() >= 36);
    for writes in acknowledged.chunk_by(|a, b| a["account"] == b["account"]) {
        let timeline = fixtures.json(dev, &format!("ctl account {} timeline", writes[0]["account"].as_str().unwrap()));
        let changes = timeline["changes"].as_array().unwrap();
        assert_eq!(changes.len(), writes.len(), "{timeline}");
        for (change, write) in changes.iter().zip(writes) {
            let sessions = change[write["change"].as_str().unwrap()].to_string();
            assert!(sessions.contains(write["session"].as_str().unwrap()), "{write} is not {change}");
        }
    }
}

/// A disaster recovery empties the timelines, so this asks for the sessions and the tombstones.
fn assert_has_acknowledged_sessions(fixtures: &Fixtures, dev: &DevCluster) {
    for writes in fixtures.answers("acknowledged").chunk_by(|a, b| a["account"] == b["account"]) {
        let ctl = |command: &str| {
            fixtures.json(dev, &format!("ctl account {} {command}", writes[0]["account"].as_str().unwrap())).to_string()
        };
        let sessions =
            |change| writes.iter().filter(move |it| it["change"] == change).map(|it| it["session"].as_str().unwrap());
        let shown = ctl("sessions");
        for session in sessions("added") {
            if sessions("ended").any(|ended| ended == session) {
                assert!(
                    ctl(&format!("why {session}")).contains("USER_UNLINKED_FROM_PRIMARY"),
                    "{session} has no tombstone"
                );
            } else {
                assert!(shown.contains(session), "{session} is not in {shown}");
            }
        }
    }
}

/// A snapshot or a rebuild would hide a difference, so every replica must have applied the log itself.
async fn assert_checksums_are_equal(dev: &DevCluster) {
    for address in dev.addresses("operations") {
        let counter = |text: &str, name| metric(text, &format!("kindred_replica_{name}_total"), "").unwrap();
        let text = wait_for("checksums to be compared", async || {
            let text = get_metrics(&address).await.map_err(|error| error.to_string())?;
            let count = counter(&text, "checksum_comparisons");
            if count >= COMPARISONS_PER_NODE { Ok(text) } else { Err(format!("{count} comparisons")) }
        })
        .await;
        for name in ["checksum_mismatches", "rebuilt", "snapshots_installed"] {
            assert_eq!(counter(&text, name), 0.0, "{name} at {address}");
        }
    }
}

async fn assert_unequal_logs_converge(release: &str) {
    run_long_test(2, async {
        let directory = format!("{release}/unequal-logs");
        assert_replays_give_the_states(&directory);
        let fixtures = Fixtures::copy(&directory);
        assert_logs_are_unequal(&fixtures);
        let dev = start(&fixtures).await;
        assert_has_acknowledged_writes(&fixtures, &dev);
        assert_checksums_are_equal(&dev).await;
        dev.stop().await.unwrap();
    })
    .await;
}

/// Damages the cluster of each release with `change`, and starts what is left.
async fn assert_acknowledged_writes_survive(change: fn(&Fixtures)) {
    run_long_test(6, async {
        for release in RELEASES {
            let fixtures = Fixtures::copy(&format!("{release}/unequal-logs"));
            hold_stored_addresses(&fixtures).await;
            change(&fixtures);
            let dev = start(&fixtures).await;
            assert_has_acknowledged_sessions(&fixtures, &dev);
            dev.stop().await.unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unequal_logs_survive_the_loss_of_the_leaders_disk() {
    let wipe = |fixtures: &Fixtures| std::fs::remove_dir_all(fixtures.path("cluster/amsterdam-0/data")).unwrap();
    assert_acknowledged_writes_survive(wipe).await;
}

/// The survivor is the node that is far behind, so the recovery applies the entries of the others.
#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unequal_logs_are_recovered() {
    assert_acknowledged_writes_survive(|fixtures| {
        make_certificates(&fixtures.path("cluster/tls")).unwrap();
        let recover = |flags: &[&str]| {
            let mut command = kindred().unwrap();
            command.current_dir(&fixtures.dir).args(["recover", "--config", "cluster/chennai-0/kindred.toml"]);
            command.args(["--also", "cluster/amsterdam-0/data", "--also", "cluster/boston-0/data"]);
            command.args(["--output", "json"]).args(flags).output().unwrap()
        };
        let plan: serde_json::Value = serde_json::from_slice(&recover(&[]).stdout).unwrap();
        json_output(&recover(&["--accept-loss", plan["cluster"].as_str().unwrap()]));
        for region in ["amsterdam", "boston"] {
            std::fs::remove_dir_all(fixtures.path(&format!("cluster/{region}-0/data"))).unwrap();
        }
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unequal_logs_of_release_0_1_0_converge() {
    assert_unequal_logs_converge("0.1.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unequal_logs_of_release_0_2_0_converge() {
    assert_unequal_logs_converge("0.2.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unequal_logs_of_release_0_3_0_converge() {
    assert_unequal_logs_converge("0.3.0").await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn unequal_logs_of_release_0_4_0_converge() {
    assert_unequal_logs_converge("0.4.0").await;
}
