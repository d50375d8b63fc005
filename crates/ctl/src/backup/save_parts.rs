//! Saves a per-shard backup: reads each shard from the node that holds its snapshot, several at once.
//!
//! **Invariant:** the manifest is written only after every part was checked, stored and read back.

use std::collections::BTreeMap;
use std::iter::once;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use kindred_backup::{Backup, BackupKey, Error, Location, Name, Part, PartKind, PartName};
use kindred_client::{Client, RetryPolicy};
use kindred_connect::RpcContext as _;
use kindred_core::id::ShardId;
use kindred_replica::restore::{Manifest, ShardVerifier};
use kindred_serve::archive::name_of;
use kindred_wire::pb::admin::v1::{
    BackupChunk, BackupHeader, BackupShardSummary, BackupSource, HoldBackupRequest, OpenBackupReply, ReadBackupReply,
    ReadBackupRequest,
};
use prost::Message as _;
use tokio::time::{sleep, timeout};

use super::exit_error;
use super::parallel::Workers;
use super::save::{Node, Saved, warn_of_no_read_back};
use crate::disaster_recovery::disaster_recovery_error;

/// A node drops its snapshots after 2 minutes without a call.
const HOLD_INTERVAL: Duration = Duration::from_secs(15);
/// Time for the calls to keep or release the snapshots, and for an address to name its node.
const HOLD_TIMEOUT: Duration = Duration::from_secs(10);
const READ_RETRIES: RetryPolicy = RetryPolicy {
    attempts: 12,
    attempt: Duration::from_secs(30),
    pause: Duration::from_millis(100),
    pause_max: Duration::from_secs(1),
};

pub(super) fn upload(node: &Node, location: &Location, key: &BackupKey, threads: usize) -> anyhow::Result<Saved> {
    let OpenBackupReply { header, sources } = node.wait(node.client.open_backup())?.rpc_context("take a backup")?;
    let client = node.client.clone();
    let held = sources.clone();
    let holding = node.runtime.spawn(async move {
        loop {
            sleep(HOLD_INTERVAL).await;
            hold(&client, &held, false).await;
        }
    });
    let saved = upload_all(node, location, key, threads, header.unwrap_or_default(), &sources);
    holding.abort();
    node.runtime.block_on(hold(&node.client, &sources, true));
    saved
}

/// Failures are ignored: a read reports lost snapshots, and a node releases unused ones by itself.
async fn hold(client: &Client, sources: &[BackupSource], release: bool) {
    let calls: Vec<_> = sources.iter().map(|source| client.hold_backup(hold_request(source, release))).collect();
    let _ = timeout(HOLD_TIMEOUT, join_all(calls)).await;
}

fn hold_request(source: &BackupSource, release: bool) -> HoldBackupRequest {
    HoldBackupRequest { node: source.node.clone(), session: source.session, release }
}

fn upload_all(
    node: &Node,
    location: &Location,
    key: &BackupKey,
    threads: usize,
    header: BackupHeader,
    sources: &[BackupSource],
) -> anyhow::Result<Saved> {
    let name = name_of(&header)?;
    let reached = node.wait(nodes_by_address(node, sources))?;
    let jobs = jobs(sources, &reached);
    let uploader = Uploader { node, location, key, name, may_read: AtomicBool::new(true) };
    let mut parts: Vec<_> = jobs.iter().map(|job| uploader.part(job.shard)).collect();
    parts.sort();
    let shards = Workers::run(&jobs, threads, "records saved", |job, workers| uploader.upload(job, workers));
    let saved = shards.and_then(|shards| uploader.complete(header, shards));
    let mut saved = saved.inspect_err(|_| discard(location, name, &parts))?;
    saved.sources = sources.iter().map(|source| (source.node.clone(), source.shards.clone())).collect();
    saved.relayed_shards = jobs.iter().filter(|job| !reached.values().any(|name| *name == job.source.node)).count();
    Ok(saved)
}

/// Deletes the manifest first, because a failed upload of it may have succeeded. A later `--keep` removes the rest.
fn discard(location: &Location, name: Name, parts: &[PartName]) {
    let _ = location.delete(&name).and_then(|()| parts.iter().try_for_each(|part| location.delete_part(part)));
}

/// The name of the node behind each `--address` that responds, by position.
async fn nodes_by_address(node: &Node, sources: &[BackupSource]) -> BTreeMap<usize, String> {
    let ask = async |at: usize| {
        let client = Client::connect(node.net.clone(), &node.addresses[at..=at]).ok()?;
        let client = client.with_retry_policy(RetryPolicy { attempts: 1, attempt: HOLD_TIMEOUT, ..READ_RETRIES });
        Some((at, client.hold_backup(hold_request(sources.first()?, false)).await.ok()?.node))
    };
    join_all((0..node.addresses.len()).map(ask)).await.into_iter().flatten().collect()
}

struct Job<'a> {
    source: &'a BackupSource,
    shard: u32,
    /// The position of the address to try first.
    address: usize,
}

/// Takes the nodes in turn, so that the threads read from different ones. The addresses share the relaying.
fn jobs<'a>(sources: &'a [BackupSource], reached: &BTreeMap<usize, String>) -> Vec<Job<'a>> {
    let mut relays = reached.keys().cycle();
    let mut jobs = Vec::new();
    for source in sources {
        let direct = reached.iter().find(|(_, name)| **name == source.node).map(|(at, _)| at);
        for (turn, shard) in source.shards.iter().enumerate() {
            let address = direct.or_else(|| relays.next()).copied().unwrap_or_default();
            jobs.push((turn, Job { source, shard: *shard, address }));
        }
    }
    jobs.sort_by_key(|(turn, _)| *turn);
    jobs.into_iter().map(|(_, job)| job).collect()
}

struct Uploader<'a> {
    node: &'a Node,
    location: &'a Location,
    key: &'a BackupKey,
    name: Name,
    /// False once the credentials were found to be write-only.
    may_read: AtomicBool,
}

type SavedShard = (BackupShardSummary, Part);

impl Uploader<'_> {
    fn part(&self, shard: u32) -> PartName {
        PartName { backup: self.name, shard, kind: PartKind::Records }
    }

    fn upload(&self, job: &Job<'_>, workers: &Workers) -> anyhow::Result<SavedShard> {
        let node = self.node;
        let shard = job.shard;
        let client = self.connect(job.address)?;
        let mut data = self.location.write_part(self.part(shard), self.key).map_err(exit_error)?;
        let mut verifier = ShardVerifier::new(ShardId(shard));
        // The node reads the next page while this thread compresses the previous one.
        let fetch = |page| {
            let client = client.clone();
            let BackupSource { node: holder, session, .. } = job.source;
            let request = ReadBackupRequest { node: holder.clone(), session: *session, shard, page };
            (page, node.runtime.spawn(async move { client.read_backup(request).await }))
        };
        let mut next = Some(fetch(0));
        while let Some((page, reply)) = next {
            let ReadBackupReply { records, is_last } = node.wait(reply)??.rpc_context("take a backup")?;
            next = (!is_last).then(|| fetch(page + 1));
            let chunk = BackupChunk { shard, records };
            verifier.check(&chunk).map_err(disaster_recovery_error)?;
            data.write(&chunk.encode_to_vec()).map_err(exit_error)?;
            workers.advance(chunk.records.len())?;
        }
        let part = data.finish().map_err(exit_error)?;
        self.read_back(&part, workers).with_context(|| format!("{} was not read back", part.name))?;
        Ok((verifier.finish(), part))
    }

    /// Each shard has a connection of its own, so that a load balancer spreads them too.
    fn connect(&self, first: usize) -> anyhow::Result<Client> {
        let _runtime = self.node.runtime.enter();
        let mut addresses = self.node.addresses.clone();
        addresses.rotate_left(first);
        Ok(Client::connect(self.node.net.clone(), &addresses)?.with_retry_policy(READ_RETRIES))
    }

    fn read_back(&self, part: &Part, workers: &Workers) -> anyhow::Result<()> {
        let reader = match self.location.read_part(part, self.key) {
            Err(Error::Denied(cause)) => {
                if self.may_read.swap(false, Ordering::Relaxed) {
                    warn_of_no_read_back(&cause);
                }
                return Ok(());
            }
            reader => reader.map_err(exit_error)?,
        };
        for message in reader {
            message.map_err(exit_error)?;
            workers.advance(0).and_then(|()| self.node.check_running())?;
        }
        Ok(())
    }

    fn complete(&self, header: BackupHeader, mut shards: Vec<SavedShard>) -> anyhow::Result<Saved> {
        shards.sort_by_key(|(summary, _)| summary.shard);
        let (summaries, parts): (Vec<_>, Vec<_>) = shards.into_iter().unzip();
        let messages = once(header.encode_to_vec()).chain(summaries.iter().map(BackupShardSummary::encode_to_vec));
        let messages = messages.map(Into::into).collect();
        let files = kindred_backup::Manifest { name: self.name, parts, messages };
        let summary = Manifest::new(header, summaries).map_err(disaster_recovery_error)?.summary;
        self.node.check_running()?;
        let backup = self.location.write_manifest(&files, self.key).map_err(exit_error)?;
        let is_read_back = self.may_read.load(Ordering::Relaxed);
        if is_read_back {
            self.check_stored(&backup, &files).with_context(|| format!("{} was not read back", self.name))?;
        }
        let bytes = backup.bytes + files.parts.iter().map(|part| part.bytes).sum::<u64>();
        let backup = Backup { bytes, ..backup };
        Ok(Saved { backup, summary, is_read_back, sources: BTreeMap::new(), relayed_shards: 0 })
    }

    /// The `--keep` of a later save may have deleted the first parts meanwhile.
    fn check_stored(&self, backup: &Backup, files: &kindred_backup::Manifest) -> anyhow::Result<()> {
        let stored = self.location.manifest(backup, self.key).map_err(exit_error)?;
        anyhow::ensure!(stored.as_ref() == Some(files), "{} returned another file", self.location);
        match self.location.list() {
            Err(Error::Denied(_)) => Ok(()),
            listing => listing.and_then(|listing| listing.check_parts(files)).map_err(exit_error),
        }
    }
}
