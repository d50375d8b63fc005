//! Builds the data directories and their commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

use bytes::Bytes;
use kindred_core::cluster::registry::{Node, Registry, RegistryStep, Site};
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::{Clock, Entropy, Env};
use kindred_core::id::{AccountId, ClaimId, ClusterId, PublicKey, RegionIndex, RequestId, ShardId};
use kindred_core::model::{Account, Device, DirectoryEntry, DirectoryState};
use kindred_core::state::{Key, Record, View as _};
use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal};
use kindred_store::codec::encode_entry as encode_data;
use kindred_store::engine::{Column, Durability, Engine, Read, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::simulated::SimEngine;
use kindred_store::state::{StateView, writes};
use openraft::EntryPayload;

use crate::base::types::{Data, LogEntry, Member, Membership, log_id};
use crate::disaster_recovery::{DataDirInfo, Incarnations, RecoveryReport, inspect, recover};
use crate::error::Error;
use crate::identity::{ClusterIdentity, DataFormat, StoredIdentity};
use crate::raft::log_store::encode_entry;
use crate::state::meta::{put_meta, read_meta};
use crate::state::{AppliedMeta, FIRST_GENERATION};

pub(super) const METADATA: ShardId = ShardId(1);
pub(super) const HOME: ShardId = ShardId(100);
pub(super) const CLUSTER: ClusterIdentity = ClusterIdentity { cluster: Some(ClusterId([7; 16])), bootstrapping: false };
pub(super) const NODES: [&str; 3] = ["a", "b", "c"];

struct FixedEnv(AtomicU8);

impl Clock for FixedEnv {
    fn monotonic_ms(&self) -> u64 {
        1
    }
    fn wall_ms(&self) -> u64 {
        9_000
    }
}

impl Entropy for FixedEnv {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(self.0.fetch_add(1, Ordering::Relaxed));
    }
}

pub(super) fn env() -> Env {
    let fixed = Arc::new(FixedEnv(1.into()));
    Env { clock: fixed.clone(), entropy: fixed }
}

pub(super) fn map() -> ShardMap {
    ShardMap::initial(&["north".to_owned()], 1)
}

pub(super) fn id(name: &str) -> AccountId {
    AccountId::new(name.as_bytes()).unwrap()
}

pub(super) fn claim(name: &str) -> ClaimId {
    ClaimId([name.as_bytes()[0]; 16])
}

pub(super) fn invocation(command: Command, principal: Principal) -> Invocation {
    static NEXT: AtomicU8 = AtomicU8::new(0);
    let request = RequestId([NEXT.fetch_add(1, Ordering::Relaxed); RequestId::LEN]);
    Invocation { request, policy_version: 0, principal, command }
}

pub(super) fn claim_command(name: &str) -> Invocation {
    let command = Command::Claim { account: id(name), claim: claim(name), home: RegionIndex(0) };
    invocation(command, Principal::Cluster)
}

pub(super) fn register_command(name: &str) -> Invocation {
    let device_key = PublicKey::ed25519([name.as_bytes()[0]; 32]);
    let device = Device::default();
    let command = Command::Register {
        account: id(name),
        claim: claim(name),
        home: RegionIndex(0),
        device_key,
        device,
        login: Default::default(),
    };
    invocation(command, Principal::Key(device_key))
}

fn announce_command(name: &str) -> Invocation {
    let site = Site { region: RegionIndex(0), zone: String::new() };
    let node = Node { id: u64::from(name.as_bytes()[0]), address: format!("{name}:1"), site };
    invocation(Command::Registry(RegistryStep::Announce { name: name.into(), node }), Principal::Cluster)
}

pub(super) fn entry(index: u64, command: Invocation) -> Entry {
    let elapsed_ms = 10;
    let entropy = [index as u8; 32];
    Entry {
        elapsed_ms,
        wall_ms: 1_000 * index,
        entropy,
        assigns_status_indexes: true,
        is_compact: true,
        event_retention_ms: 0,
        commands: vec![command],
        has_revocation_rules: false,
        has_removal_rules: false,
        steady_wall_ms: 0,
        has_lock_events: false,
    }
}

/// The data directory of one of three nodes. Its replica ids are 10 × shard + node index.
pub(super) struct Disk(pub(super) Arc<SimEngine>, u64);

impl Disk {
    pub(super) fn new(at: usize) -> Self {
        let disk = Self(SimEngine::new(), at as u64);
        disk.set_identity(CLUSTER, Incarnations::default());
        disk
    }

    pub(super) fn set_identity(&self, cluster_identity: ClusterIdentity, incarnations: Incarnations) {
        self.store_identity(DataFormat::default(), cluster_identity, incarnations);
    }

    pub(super) fn store_identity(
        &self,
        format: DataFormat,
        cluster_identity: ClusterIdentity,
        incarnations: Incarnations,
    ) {
        let name = NODES[self.1 as usize];
        let stored = StoredIdentity {
            format,
            node_id: u64::from(name.as_bytes()[0]),
            name: name.into(),
            cluster_identity,
            incarnations,
        };
        self.0.commit(vec![stored.to_write()], Durability::Synced).unwrap();
    }

    /// Writes a shard's log: the membership, then one entry in `term` per command.
    pub(super) fn log(self, shard: ShardId, term: u64, commands: Vec<Invocation>) -> Self {
        let ids: Vec<u64> = (0..3).map(|at| u64::from(shard.0) * 10 + at).collect();
        let member = |name: &str| Member { node_id: u64::from(name.as_bytes()[0]), region: 0, name: name.into() };
        let nodes: BTreeMap<_, _> = ids.iter().copied().zip(NODES.map(member)).collect();
        let voters = Membership::new(vec![ids.iter().copied().collect::<BTreeSet<_>>()], nodes).unwrap();
        let first = LogEntry { log_id: log_id(0, 0), payload: EntryPayload::Membership(voters) };
        let entry = |(index, command): (u64, Invocation)| {
            let data = Data(encode_data(&entry(index, command)));
            LogEntry { log_id: log_id(term, index), payload: EntryPayload::Normal(data) }
        };
        let entries = std::iter::once(first).chain((1..).zip(commands).map(entry));
        let mut batch: Vec<_> = entries
            .map(|entry| Write::Put(Column::Log, keys::log(shard, entry.log_id.index), encode_entry(&entry)))
            .collect();
        batch.push(put_meta(shard, MetaKey::Replica, &ids[self.1 as usize]));
        self.0.commit(batch, Durability::Synced).unwrap();
        self
    }

    /// Writes a record to the state that the shard's log is applied to.
    pub(super) fn with_record(self, shard: ShardId, key: Key, record: Record) -> Self {
        let mut batch = writes(shard, FIRST_GENERATION, &[(key, Some(record))]);
        let applied = AppliedMeta { generation: FIRST_GENERATION, applied: None, membership: Default::default() };
        batch.push(put_meta(shard, MetaKey::Applied, &applied));
        self.0.commit(batch, Durability::Synced).unwrap();
        self
    }

    /// Sets the cluster version at which shards can be abandoned.
    pub(super) fn upgraded(self) -> Self {
        let registry = Registry { cluster_version: ClusterVersion::PREVIOUS, ..Registry::default() };
        self.with_record(METADATA, Key::Registry, Record::Registry(registry))
    }

    pub(super) fn inspect(&self) -> DataDirInfo {
        inspect(self.0.as_ref(), &map()).unwrap()
    }

    pub(super) fn recover(&self, also: &[&Self]) -> Result<RecoveryReport, Error> {
        let disks: Vec<&dyn Engine> =
            std::iter::once(self).chain(also.iter().copied()).map(|disk| disk.0.as_ref() as &dyn Engine).collect();
        recover(&disks, &map(), &env(), &mut |_| {})
    }

    pub(super) fn get(&self, shard: ShardId, key: &Key) -> Option<Record> {
        let applied: AppliedMeta = read_meta(self.0.as_ref(), shard, MetaKey::Applied).unwrap().unwrap();
        StateView::new(self.0.as_ref(), shard, applied.generation).get(key).unwrap()
    }

    pub(super) fn account(&self, name: &str) -> Option<Account> {
        match self.get(HOME, &Key::Account(id(name)))? {
            Record::Account(account) => Some(account.as_ref().clone()),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn directory(&self, name: &str) -> Option<DirectoryState> {
        self.directory_entry(name).map(|entry| entry.state)
    }

    pub(super) fn directory_entry(&self, name: &str) -> Option<DirectoryEntry> {
        match self.get(METADATA, &Key::Directory(id(name)))? {
            Record::Directory(entry) => Some(entry),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn dump(&self) -> Vec<(Vec<u8>, Bytes)> {
        let column = |column| self.0.scan(column, &[], &[0xFF; 64], usize::MAX).unwrap();
        Column::ALL.into_iter().flat_map(column).collect()
    }
}

/// A disk with the first `directory` and `home` entries of the two shards' logs.
pub(super) fn disk(at: usize, directory: usize, home: usize) -> Disk {
    let nodes = NODES.iter().map(|name| announce_command(name));
    let claims = nodes.chain(["ann", "bob", "cleo"].map(claim_command)).take(directory).collect();
    let registers = ["ann", "bob", "cleo"].map(register_command).into_iter().take(home).collect();
    Disk::new(at).log(METADATA, 1, claims).log(HOME, 1, registers)
}
