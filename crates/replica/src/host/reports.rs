//! Supplies the state of this node and its replicas to the reports that peers receive.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_wire::shards::ArchiveReport;
use parking_lot::Mutex;

use crate::error::Error;
use crate::raft::log_store::LogStore;
use crate::replica::Replica;
use crate::replica::disk_space::DiskSpace;
use crate::replica::keyring::Keyring;
use crate::state::State;
use crate::state::archive_progress::ArchiveProgress;
use crate::state::health::log_went_backwards;
use crate::state::shard_map::SharedShardMap;
use crate::transport::frames::proto::ReplicaReport;
use crate::transport::reports::{LogPositions, ReportSource};

pub(crate) struct ReplicaReports {
    disk_space: Arc<DiskSpace>,
    keyring: Arc<Keyring>,
    shard_map: SharedShardMap,
    pub(crate) archive: Arc<ArchiveProgress>,
    replicas: Mutex<Positions>,
}

#[derive(Default)]
struct Positions {
    open: BTreeMap<ShardId, LocalReplica>,
    /// What peers remember, for replicas that are opened after the handshake.
    remembered: LogPositions,
}

struct LocalReplica {
    id: u64,
    log: LogStore,
    state: Arc<State>,
    /// Empty until the replica has started.
    running: Weak<Replica>,
}

impl LocalReplica {
    fn report(&self, archive: &ArchiveProgress) -> ReplicaReport {
        let checksum = self.state.checksums.latest();
        let running = self.running.upgrade();
        ReplicaReport {
            has_leader: running.as_ref().is_some_and(|replica| replica.has_live_leader()),
            is_readable: running.as_ref().is_some_and(|replica| replica.is_readable()),
            has_suspensions: self.state.has_suspensions(),
            state_bytes: self.state.bytes().unwrap_or(0),
            is_leader: running.is_some_and(|replica| replica.is_leader()),
            shard: self.state.shard.0,
            replica: self.id,
            durable_index: self.log.durable_commit_index(),
            archived_index: archive.archived(self.state.shard).unwrap_or_default(),
            first_index: self.log.first_index(),
            checksum_index: checksum.map_or(0, |checksum| checksum.index),
            checksum: checksum.map_or(0, |checksum| checksum.value),
        }
    }

    fn check_position(&self, remembered: &ReplicaReport) -> Result<(), Error> {
        // After a snapshot, the state can be ahead of the log.
        let last = self.log.last_index().max(self.state.applied_index());
        let is_behind = remembered.replica == self.id && last < remembered.durable_index;
        if is_behind { log_went_backwards(remembered.durable_index) } else { Ok(()) }
    }
}

impl ReplicaReports {
    pub(crate) fn new(disk_space: Arc<DiskSpace>, keyring: Arc<Keyring>, shard_map: SharedShardMap) -> Self {
        Self { disk_space, keyring, shard_map, archive: Arc::default(), replicas: Mutex::default() }
    }

    /// Includes a replica in the reports. Fails if a peer has seen its log longer than it is now.
    pub(crate) fn add_replica(&self, id: u64, log: &LogStore, state: &Arc<State>) -> Result<(), Error> {
        let replica = LocalReplica { id, log: log.clone(), state: state.clone(), running: Weak::new() };
        let mut replicas = self.replicas.lock();
        replicas.remembered.get(state.shard).map_or(Ok(()), |remembered| replica.check_position(remembered))?;
        replicas.open.insert(state.shard, replica);
        Ok(())
    }

    /// Includes the leadership of an added replica in the reports.
    pub(crate) fn on_started(&self, replica: &Arc<Replica>) {
        if let Some(local) = self.replicas.lock().open.get_mut(&replica.shard()) {
            local.running = Arc::downgrade(replica);
        }
    }

    pub(crate) fn remove_replica(&self, shard: ShardId) {
        self.replicas.lock().open.remove(&shard);
    }
}

impl ReportSource for ReplicaReports {
    fn is_short_of_disk(&self) -> bool {
        self.disk_space.is_low()
    }

    fn has_wrong_keys(&self) -> bool {
        self.keyring.undecryptable_reason().is_some()
    }

    fn archive(&self) -> ArchiveReport {
        self.archive.report()
    }

    fn map_epoch(&self) -> u64 {
        self.shard_map.latest().epoch
    }

    fn correct_initial_map(&self, initial: ShardMap) {
        self.shard_map.correct_initial(initial);
    }

    fn replicas(&self) -> Vec<ReplicaReport> {
        self.replicas.lock().open.values().map(|replica| replica.report(&self.archive)).collect()
    }

    fn check_positions(&self, positions: &[ReplicaReport]) {
        let mut replicas = self.replicas.lock();
        replicas.remembered.observe(positions);
        for remembered in positions {
            if let Some(replica) = replicas.open.get(&ShardId(remembered.shard))
                && let Err(error) = replica.check_position(remembered)
            {
                replica.state.health().record_error(&error);
            }
        }
    }
}
