//! Takes backups through every node and restores each into scratch disks. The reference model then checks that the
//! result has every account exactly once, with all that was applied before the backup began (I34).

use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::future::{join_all, try_join_all};
use kindred_client::Client;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::{RegionIndex, ShardId};
use kindred_core::state::Key;
use kindred_node::vault::KekVault;
use kindred_replica::archive::ArchivedLog;
use kindred_replica::disaster_recovery::{self, RecoveryReport};
use kindred_replica::restore::{
    self, BackupSummary, Chunks, Manifest, Parts, Placement, Replay, RestoreTarget, ShardVerifier,
};
use kindred_store::engine::Engine;
use kindred_store::simulated::SimEngine;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{
    BackupChunk, BackupHeader, BackupSource, HoldBackupRequest, OpenBackupReply, ReadBackupRequest, TakeBackupReply,
};
use rand::RngExt as _;
use tokio::time::{sleep, timeout};

use crate::summary::Violation;
use crate::workload::backup_location::BackupLocation;
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;
use crate::world::applied::{self, Shards};
use crate::world::{Network, Setup};
use crate::{SimError, clock, trace};

pub const RULE: &str = "backup_incomplete";
const RNG_STREAM: u64 = 1_900;
/// The random stream of restores, which must not draw from the clients'.
const RESTORE_RNG_STREAM: u64 = 950;
/// A node that has crashed never ends its stream.
pub const BACKUP_TIMEOUT: Duration = Duration::from_secs(15);
/// After healing, a node has this many attempts. A migration may still be finishing.
const FINAL_ATTEMPTS: usize = 5;
/// A per-shard backup is restored onto this many nodes, so that most shards are on different ones.
const RESTORED_NODES: u16 = 5;

type ShardChunks = BTreeMap<ShardId, Vec<BackupChunk>>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Form {
    Streamed,
    PerShard,
}

#[derive(Clone)]
pub enum Backup {
    Streamed(Vec<TakeBackupReply>),
    PerShard(BackupHeader, ShardChunks),
}

impl Backup {
    pub fn header(&self) -> BackupHeader {
        match self {
            Self::PerShard(header, _) => header.clone(),
            Self::Streamed(messages) => match messages.first().and_then(|message| message.part.clone()) {
                Some(Part::Header(header)) => header,
                _ => BackupHeader::default(),
            },
        }
    }
}

pub struct RestoredBackup {
    /// The node that took it.
    pub node: String,
    /// On the history's clock.
    pub began_us: u64,
    /// By how many incarnations the restore has advanced the cluster.
    pub incarnations: u64,
    pub shards: Shards,
}

/// Takes backups until the fault phase ends, if the scenario asks for them.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let Some(interval_ms) = spec.backup_interval_ms else { return };
    let back_up = async |node: usize| {
        let mut rng = spec.rng(RNG_STREAM + node as u64);
        let forms = [Form::Streamed, Form::Streamed, Form::PerShard].into_iter().cycle().skip(node);
        for form in forms.take_while(|_| clients.run_state.phase() == Phase::Faults) {
            sleep(Duration::from_millis(rng.random_range(0..=2 * interval_ms))).await;
            check_backup(clients, spec, node, form).await;
        }
    };
    join_all(clients.run_state.members().into_iter().map(back_up)).await;
}

/// Checks that every node can take a backup once the faults are healed.
pub async fn check_after_healing(clients: &Clients, spec: &WorkloadSpec) {
    if spec.backup_interval_ms.is_none() {
        return;
    }
    let members = clients.run_state.members();
    'nodes: for (node, form) in members.into_iter().flat_map(|node| [(node, Form::Streamed), (node, Form::PerShard)]) {
        for _ in 0..FINAL_ATTEMPTS {
            if check_backup(clients, spec, node, form).await {
                continue 'nodes;
            }
            sleep(Duration::from_secs(1)).await;
        }
        let text = format!("{} takes no {form:?} backup after healing", clients.run_state.node_name(node));
        clients.run_state.report_violation(Violation::new("liveness", text));
    }
}

/// Returns whether the node completed a backup, or the cluster version does not have this form.
async fn check_backup(clients: &Clients, spec: &WorkloadSpec, node: usize, form: Form) -> bool {
    let name = clients.run_state.node_name(node);
    let began = clock::now();
    let began_us = clients.run_state.now_us();
    let taken = timeout(BACKUP_TIMEOUT, take(clients, node, form)).await;
    let backup = match taken.unwrap_or_else(|elapsed| Err(elapsed.into())) {
        Ok(backup) => backup,
        Err(error) => {
            trace::line(format_args!("no backup through {name}: {error}"));
            return false;
        }
    };
    clients.run_state.record_step("operator", "backup", clock::now() - began);
    match restore(clients, spec, backup, None) {
        Ok((incarnations, shards)) => {
            clients.run_state.push_restored_backup(RestoredBackup { node: name, began_us, incarnations, shards });
        }
        Err(error) => {
            let text = format!("the backup that {name} began at {} ms: {error}", began.as_millis());
            clients.run_state.report_violation(Violation::new(RULE, text));
        }
    }
    true
}

pub async fn take(clients: &Clients, node: usize, form: Form) -> Result<Backup, SimError> {
    let client = clients.connect_once(node)?;
    if form == Form::PerShard {
        let OpenBackupReply { header, sources } = client.open_backup().await?;
        let pages = sources.iter().flat_map(|source| source.shards.iter().map(move |shard| (source, *shard)));
        let shards = try_join_all(pages.map(|(source, shard)| read_shard(&client, source, shard))).await;
        let releases = sources.iter().map(|BackupSource { node, session, .. }| {
            client.hold_backup(HoldBackupRequest { node: node.clone(), session: *session, release: true })
        });
        join_all(releases).await;
        return Ok(Backup::PerShard(header.unwrap_or_default(), shards?.into_iter().collect()));
    }
    let mut stream = client.take_backup().await?;
    let mut messages = Vec::new();
    while let Some(message) = stream.next().await? {
        messages.push(message);
    }
    Ok(Backup::Streamed(messages))
}

async fn read_shard(
    client: &Client,
    source: &BackupSource,
    shard: u32,
) -> Result<(ShardId, Vec<BackupChunk>), kindred_client::Error> {
    let mut chunks = Vec::new();
    loop {
        let node = source.node.clone();
        let page = chunks.len() as u64;
        let reply = client.read_backup(ReadBackupRequest { node, session: source.session, shard, page }).await?;
        chunks.push(BackupChunk { shard, records: reply.records });
        if reply.is_last {
            return Ok((ShardId(shard), chunks));
        }
    }
}

/// Also applies the log in `archive`. Returns the incarnations that the restore has advanced, and the restored shards.
pub fn restore(
    clients: &Clients,
    spec: &WorkloadSpec,
    backup: Backup,
    archive: Option<&BackupLocation>,
) -> Result<(u64, Shards), SimError> {
    let env = clock::env(spec.seed, RESTORE_RNG_STREAM);
    let keks = Setup { regions: clients.regions.len(), ..Setup::new(spec.seed, Network::default()) }.keks(0, false);
    let vault = Arc::new(KekVault { keks, env: env.clone() });
    let target = |name: &str, region, summary: &BackupSummary| {
        let settings = summary.settings.clone();
        RestoreTarget {
            name: name.into(),
            region,
            settings,
            vault: vault.clone(),
            min_incarnation: 0,
            archive: None,
            is_drill: false,
        }
    };
    let mut restored = Vec::new();
    let mut undivided = None;
    let summary = match backup {
        Backup::Streamed(messages) => {
            let messages = || messages.iter().cloned().map(Ok::<_, Infallible>);
            let summary = restore::verify_backup(messages())?;
            let log = archive.map(|location| location.log(summary.timeline()));
            let replay = Replay::plan(&summary, log.as_ref().map(|log| log as &dyn ArchivedLog))?;
            let disk = SimEngine::new();
            let target = target("restored", RegionIndex(0), &summary);
            let report = restore::restore(&*disk, &replay, &target, messages(), &env, &mut |_| {})?;
            restored.push((disk, report));
            summary
        }
        Backup::PerShard(header, records) => {
            let parts = SavedParts::save(header, records)?;
            let manifest = &parts.manifest;
            let log = archive.map(|location| location.log(manifest.summary.timeline()));
            let replay = Replay::plan(&manifest.summary, log.as_ref().map(|log| log as &dyn ArchivedLog))?;
            let region = |number: u16| RegionIndex(number % clients.regions.len() as u16);
            let nodes = (0..RESTORED_NODES).map(|number| (format!("restored-{number}"), region(number))).collect();
            let placement = Placement::new(manifest, &replay, &nodes);
            for (name, region) in &nodes {
                let disk = SimEngine::new();
                let target = target(name, *region, &manifest.summary);
                let report =
                    restore::restore_shards(&*disk, &replay, &target, Some(&placement), &parts, &env, &mut |_| {})?;
                restored.push((disk, report));
            }
            let disk = SimEngine::new();
            let target = target("restored", RegionIndex(0), &manifest.summary);
            let report = restore::restore_shards(&*disk, &replay, &target, None, &parts, &env, &mut |_| {})?;
            undivided = Some(restored_shards(clients, &[(disk, report)])?);
            manifest.summary.clone()
        }
    };
    let incarnation = restored.first().map_or(0, |(_, report)| report.incarnation);
    let shards = restored_shards(clients, &restored)?;
    undivided.map_or(Ok(()), |undivided| check_same_repairs(&shards, &undivided))?;
    Ok((incarnation - summary.incarnation, shards))
}

/// Checks that nodes which saw only some shards reconciled the accounts as one node with all shards does.
fn check_same_repairs(divided: &Shards, undivided: &Shards) -> Result<(), SimError> {
    for ((shard, divided), undivided) in divided.iter().zip(undivided.values()) {
        let divided = &divided.memory.records;
        let undivided = &undivided.memory.records;
        for key in divided.keys().chain(undivided.keys()) {
            let is_reconciled = matches!(
                key,
                Key::Account(_) | Key::Directory(_) | Key::Deleted(_) | Key::StagedPayload(_) | Key::Moved(_)
            );
            if is_reconciled && divided.get(key) != undivided.get(key) {
                return Err(format!("{key:?} in shard {shard} differs from a restore onto one node").into());
            }
        }
    }
    Ok(())
}

/// Checks that the disks agree on the shard map, and that exactly one has each shard.
fn restored_shards(clients: &Clients, restored: &[(Arc<SimEngine>, RecoveryReport)]) -> Result<Shards, SimError> {
    let disks: Vec<_> = restored.iter().map(|(disk, _)| &**disk as &dyn Engine).collect();
    let map = disaster_recovery::latest_map(&disks, &ShardMap::initial(&clients.regions, 1))?;
    let mut shards = Shards::new();
    let mut accounts = 0;
    for (shard, _) in map.shards() {
        let copies: Vec<_> = restored.iter().filter_map(|(disk, _)| applied::records(&**disk, shard)).collect();
        let [(_, records)] = &copies[..] else {
            return Err(format!("shard {shard} has {} copies", copies.len()).into());
        };
        let real = applied::decode(records, &map, shard);
        if ShardMap::of(&real.memory)?.as_ref() != Some(&map) {
            return Err(format!("shard {shard} has another shard map").into());
        }
        let slots = map.slots(shard);
        for key in real.memory.records.keys() {
            accounts += u64::from(matches!(key, Key::Account(_)));
            if key.slot().is_some_and(|slot| !slots.contains(slot)) {
                return Err(format!("shard {shard} stores {key:?} without owning its slot").into());
            }
        }
        shards.insert(shard, real);
    }
    let reported: u64 = restored.iter().map(|(_, report)| report.accounts).sum();
    if reported != accounts {
        return Err(format!("the restore reports {reported} accounts but has {accounts}").into());
    }
    Ok(shards)
}

/// The files of a per-shard backup, without their encryption.
struct SavedParts {
    manifest: Manifest,
    records: ShardChunks,
}

impl SavedParts {
    fn save(header: BackupHeader, records: ShardChunks) -> Result<Self, SimError> {
        let mut summaries = Vec::new();
        for (shard, chunks) in &records {
            let mut verifier = ShardVerifier::new(*shard);
            chunks.iter().try_for_each(|chunk| verifier.check(chunk))?;
            summaries.push(verifier.finish());
        }
        Ok(Self { manifest: Manifest::new(header, summaries)?, records })
    }
}

impl Parts for SavedParts {
    fn manifest(&self) -> &Manifest {
        &self.manifest
    }

    fn records(&self, shard: ShardId) -> Chunks<'_> {
        Box::new(self.records.get(&shard).into_iter().flatten().cloned().map(Ok))
    }
}
