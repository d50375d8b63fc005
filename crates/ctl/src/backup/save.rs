//! `kindred ctl backup save`.
//!
//! **Invariant:** a file gets its name only after all its records were checked. The cluster counts the backup only
//! after it was stored, and older backups are deleted only after it was read back.

use std::collections::BTreeMap;
use std::fs::File;
use std::iter::{from_fn, once};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use futures::FutureExt as _;
use kindred_backup::{Backup, BackupKey, Error, Listing, Location, Name, Pruned, Writer};
use kindred_client::Client;
use kindred_connect::{ClusterArgs, RpcContext as _};
use kindred_core::cluster::instance::Instance;
use kindred_core::id::ShardId;
use kindred_process::duration::seconds_in;
use kindred_process::output::{self, Exit, Output};
use kindred_process::signals::{self, Hangup, unless_interrupted};
use kindred_replica::restore::{BackupSummary, verify_backup};
use kindred_reports::backup as report;
use kindred_serve::archive::name_of;
use kindred_wire::caller::Role;
use kindred_wire::net::Net;
use kindred_wire::pb::admin::v1::take_backup_reply::Part;
use kindred_wire::pb::admin::v1::{BackupHeader, ShardStanding, TakeBackupReply};
use prost::Message as _;
use serde_json::json;
use tokio::runtime::Handle;
use tokio::time::{Instant, sleep, timeout_at};

use super::messages::{Progress, consume};
use super::parallel::{THREADS_MAX, default_threads};
use super::{
    Description, KeyArgs, LocationArgs, archive, attachment, blocking, exit_error, save_parts, warn_of_other_clusters,
};

/// Longest wait for the node's next message.
const STALL_TIMEOUT: Duration = Duration::from_secs(300);
/// A larger cluster is saved per shard. One file of this size takes a small part of the 20 minutes that it may take.
const SINGLE_FILE_BYTES_MAX: u64 = 1 << 30;
const FALLBACK_SECONDS_MAX: u64 = 3_600;
const FALLBACK_POLL_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    location: LocationArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// Afterwards, delete this cluster's older backups so that N remain, including the new one, and the archived
    /// log before them. Default: delete none.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..))]
    keep: Option<u32>,
    /// Save files for each shard and a manifest, instead of one file. Default: only above 1 GiB of data.
    ///
    /// Such a backup has no time limit, and can be restored onto several nodes. List every node in --address, because
    /// the listed ones relay the shards of the others.
    #[arg(long)]
    per_shard: bool,
    /// How many shards to save at once. Default: the number of cores, from 2 to 16.
    #[arg(long, value_name = "N")]
    #[arg(value_parser = clap::value_parser!(u32).range(1..=i64::from(THREADS_MAX)))]
    parallel: Option<u32>,
    /// Make the nodes archive their logs in this location, even if they do so in another.
    #[arg(long)]
    move_archive: bool,
    /// Like --move-archive, and also accept a directory that has replaced the archive's at the same path.
    ///
    /// Without this flag, such a directory is refused as the mount point of a missing volume.
    #[arg(long)]
    new_directory: bool,
    /// Stand in for another `save` on the same schedule: wait this long, and save only if that one has not begun.
    ///
    /// Such a backup does not keep the alert KindredBackupMissing from firing. If none is needed, JSON has only
    /// `other_backup`, with that one's name.
    #[arg(long, value_name = "DURATION", value_parser = seconds_in::<u64>(1..=FALLBACK_SECONDS_MAX))]
    fallback_after: Option<u64>,
    /// Store this file with the backup, encrypted. `extract` writes it again.
    #[arg(long, value_name = "FILE")]
    attach: Option<PathBuf>,
}

/// A backup that is stored.
pub(super) struct Saved {
    /// With the size of all its files.
    pub(super) backup: Backup,
    pub(super) summary: BackupSummary,
    pub(super) is_read_back: bool,
    /// The shards that each node supplied. Empty if the backup is one file.
    pub(super) sources: BTreeMap<String, Vec<u32>>,
    pub(super) relayed_shards: usize,
}

pub(super) async fn run(nodes: &ClusterArgs, args: Args, output: Output) -> anyhow::Result<()> {
    // So that an interrupted upload is removed.
    signals::install(Hangup::Stops)?;
    let deadline = nodes.timeout().map(|timeout| Instant::now() + timeout);
    let net = nodes.net(Role::Operator)?;
    let addresses = nodes.addresses().to_vec();
    let node = Node { client: nodes.client_over(net.clone())?, net, addresses, runtime: Handle::current(), deadline };
    blocking(move || save(&node, &args, output)).await
}

fn save(node: &Node, args: &Args, output: Output) -> anyhow::Result<()> {
    let key = args.key.load()?;
    if let Some(seconds) = args.fallback_after
        && let Some(other) = wait_for_other_backup(node, &args.location, Duration::from_secs(seconds))?
    {
        let value = json!({ "other_backup": other.to_string() });
        return output.print(&value, format!("Nothing to save: another command has begun or saved {other}."));
    }
    let started = Instant::now();
    if !args.new_directory {
        archive::require_mounted(node, &args.location)?;
    }
    let (location, existing) = open(&args.location)?;
    let threads = args.parallel.map_or_else(default_threads, |threads| threads as usize);
    // If the call fails, taking the backup will too, with the better message.
    let is_per_shard = args.per_shard || node.wait(node.client.topology())?.is_ok_and(|it| is_large(&it.shards));
    let Saved { mut backup, summary, is_read_back, sources, relayed_shards } = match is_per_shard {
        true => save_parts::upload(node, &location, &key, threads)?,
        false => save_file(node, &location, &key)?,
    };
    if !args.new_directory {
        let checked = archive::require_same_directory((&location, &existing), &summary);
        checked.with_context(|| format!("{} was saved, but does not count", backup.name))?;
    }
    let moves = args.move_archive || args.new_directory;
    let archive = archive::start(node, (&location, &existing), &key, &summary, moves);
    archive.problem().iter().for_each(|problem| eprintln!("kindred: warning: {problem}"));
    // A missing file must not stop the backups. It still fails the command before anything is confirmed, so that the
    // alert fires, and before anything is pruned, so that its earlier copies remain.
    if let Some(path) = &args.attach {
        let file = File::open(path).map_err(|error| {
            Exit::usage(format!("{} was saved, but without --attach {}: {error}", backup.name, path.display()))
        })?;
        let saved = attachment::save(&location, backup.name, &file, &key);
        backup.bytes += saved.with_context(|| format!("{} was saved, but --attach failed", backup.name))?;
    }
    if args.fallback_after.is_none() {
        confirm(node);
    }
    warn_of_existing(&existing, backup.name);
    let pruned = match args.keep {
        None => Ok(Pruned::default()),
        Some(keep) if is_read_back => location.prune(&backup.name, keep as usize, &key).map_err(exit_error),
        Some(_) => Err(Exit::refused("it needs to read backups; allow that, or use a lifecycle rule instead")),
    };
    let Pruned { deleted, ignored, skipped, unfinished, oldest_kept } =
        pruned.with_context(|| format!("{} was saved, but --keep failed", backup.name))?;
    // A wrong clock can have given an earlier backup a later name, and a restore would then choose it.
    let is_later = |other: &Backup| other.name.cluster == summary.cluster && other.name > backup.name;
    let kept = existing.backups.iter().copied().filter(is_later).chain(oldest_kept);
    if args.keep.is_some()
        && let Err(error) = prune_log(&location, &key, kept, &summary)
    {
        eprintln!("kindred: warning: --keep left some of the archived log: {error:#}");
    }
    for name in &ignored {
        eprintln!("kindred: warning: --keep ignored {name}, which is damaged or was not saved with this key");
    }
    for (name, explanation) in &skipped {
        eprintln!("kindred: warning: --keep skipped {name}: {explanation}");
    }
    let description = Description { location: &location, backup, summary: &summary };
    if output == Output::Json {
        let names = |names: &[Name]| names.iter().map(Name::to_string).collect();
        return output::json(&report::Saved {
            contents: description.contents(),
            deleted: names(&deleted),
            ignored: names(&ignored),
            skipped: skipped.iter().map(|(name, _)| name.to_string()).collect(),
            unfinished: names(&unfinished),
            archive: archive.name().to_owned(),
            archive_problem: archive.problem().map(str::to_owned),
            sources: is_per_shard.then_some(sources),
            relayed_shards: is_per_shard.then_some(relayed_shards),
            read_back: is_read_back,
            seconds: started.elapsed().as_secs_f64(),
        });
    }
    let outcome = if is_read_back { "Saved and verified" } else { "Saved" };
    println!("{}\n{outcome} in {}.", description.text(), output::duration(started.elapsed().as_millis() as u64));
    deleted.iter().for_each(|name| println!("Deleted {name}"));
    unfinished.iter().for_each(|name| println!("Deleted the unfinished {name}"));
    if relayed_shards > 0 {
        println!("Other nodes relayed {relayed_shards} shards. To avoid that, list every node in --address.");
    }
    Ok(())
}

/// Returns a backup of this cluster that has begun at most `wait` before or after this call. In doubt it returns none.
fn wait_for_other_backup(node: &Node, args: &LocationArgs, wait: Duration) -> anyhow::Result<Option<Name>> {
    let deadline = Instant::now() + wait;
    let since_ms = kindred_client::env::real().clock.wall_ms().saturating_sub(wait.as_millis() as u64);
    let (cluster, reply) = node.wait(node.client.cluster())?.rpc_context("read the cluster's id")?;
    // Names have the generated id. With `cluster.id`, the nodes tell only the instance that is derived from it.
    let is_own = |name: &Name| match reply.instance {
        0 => name.cluster == cluster,
        instance => Instance::of_successor(&name.cluster) == Instance(instance),
    };
    loop {
        let listing = args.open().ok().and_then(|location| location.list().ok()).unwrap_or_default();
        let until_ms = kindred_client::env::real().clock.wall_ms() + wait.as_millis() as u64;
        let mut names = listing.backups.iter().map(|backup| backup.name).chain(listing.unfinished());
        let other = names.find(|name| is_own(name) && (since_ms..=until_ms).contains(&name.time_ms));
        if other.is_some() || Instant::now() >= deadline {
            return Ok(other);
        }
        node.wait(async { sleep(FALLBACK_POLL_INTERVAL.min(wait)).await })?;
    }
}

fn is_large(shards: &[ShardStanding]) -> bool {
    shards.iter().map(|shard| shard.bytes).sum::<u64>() > SINGLE_FILE_BYTES_MAX
}

/// Deletes the archived log that neither the `new` backup nor the `kept` ones need.
fn prune_log(
    location: &Location,
    key: &BackupKey,
    kept: impl Iterator<Item = Backup>,
    new: &BackupSummary,
) -> anyhow::Result<()> {
    let mut needed = vec![new.shards.iter().map(|(shard, (_, index))| (*shard, *index)).collect()];
    for backup in kept {
        let shards = read_header(location, key, &backup)?.shards;
        needed.push(shards.iter().map(|shard| (ShardId(shard.shard), shard.index)).collect());
    }
    Ok(location.prune_log(new.cluster, &needed)?)
}

fn read_header(location: &Location, key: &BackupKey, backup: &Backup) -> anyhow::Result<BackupHeader> {
    if let Some(manifest) = location.manifest(backup, key)? {
        return Ok(BackupHeader::decode(manifest.messages.first().cloned().unwrap_or_default())?);
    }
    match TakeBackupReply::decode(location.read(backup, key)?.next().transpose()?.unwrap_or_default())?.part {
        Some(Part::Header(header)) => Ok(header),
        _ => anyhow::bail!("{} has no header", backup.name),
    }
}

fn save_file(node: &Node, location: &Location, key: &BackupKey) -> anyhow::Result<Saved> {
    let (backup, summary) = upload(node, location, key)?;
    let is_read_back = read_back(node, location, &backup, key).map_err(|error| {
        let outcome = if location.delete(&backup.name).is_ok() { "was deleted" } else { "could not be deleted" };
        error.context(format!("{} was not read back, and {outcome}", backup.name))
    })?;
    Ok(Saved { backup, summary, is_read_back, sources: BTreeMap::new(), relayed_shards: 0 })
}

/// Also lists the location, which finds a wrong bucket or wrong credentials before the cluster does any work.
fn open(args: &LocationArgs) -> anyhow::Result<(Location, Listing)> {
    let is_new = !args.location.contains("://") && !Path::new(&args.location).exists();
    let location = Location::open_or_create(&args.location, &args.s3_settings()).map_err(exit_error)?;
    if is_new {
        eprintln!("kindred: warning: created the directory {location}; check that it is on the intended volume");
    }
    let listing = match location.list() {
        // Write-only credentials.
        Err(Error::Denied(_)) => Listing::default(),
        listing => listing.map_err(exit_error)?,
    };
    Ok((location, listing))
}

/// The backup is stored, so a failure here must not fail the command.
fn confirm(node: &Node) {
    let cause = match node.wait(node.client.confirm_backup()) {
        Ok(Ok(())) => return,
        Ok(Err(error)) => error.to_string(),
        Err(_) => "the call was interrupted or timed out".to_owned(),
    };
    eprintln!(
        "kindred: warning: the backup was saved, but no node acknowledged that, so KindredBackupMissing may fire \
         before the next one: {cause}"
    );
}

fn warn_of_existing(existing: &Listing, new: Name) {
    match existing.backups.iter().rfind(|other| other.name.cluster == new.cluster) {
        Some(Backup { name, .. }) if *name > new => eprintln!(
            "kindred: warning: {name} has a later time than the new backup, so `verify` and `restore` choose it; \
             check the nodes' clocks, or delete that file"
        ),
        Some(_) => {}
        None => warn_of_other_clusters(existing, new.cluster),
    }
}

fn upload(node: &Node, location: &Location, key: &BackupKey) -> anyhow::Result<(Backup, BackupSummary)> {
    let mut stream = node.wait(node.client.take_unconfirmed_backup())?.rpc_context("take a backup")?;
    let mut next = || node.wait(stream.next())?.rpc_context("take a backup");
    let header = next()?.unwrap_or_default();
    let Some(Part::Header(first)) = &header.part else { anyhow::bail!("take a backup: the node sent no header") };
    let name = name_of(first)?;
    let mut writer =
        location.upload(name).and_then(|upload| Writer::create(upload, &key.node_key(), &name)).map_err(exit_error)?;
    let mut progress = Progress::new("records saved");
    let written = once(Ok(header)).chain(from_fn(|| next().transpose())).map(|message| {
        let message: TakeBackupReply = message?;
        writer.write(&message.encode_to_vec()).map_err(exit_error)?;
        progress.add(&message);
        Ok(message)
    });
    let summary = consume(written, |messages| verify_backup(messages))?;
    Ok((writer.finish().and_then(|upload| upload.publish()).map_err(exit_error)?, summary))
}

pub(super) fn warn_of_no_read_back(cause: &str) {
    eprintln!("kindred: warning: the backup was not read back, so run `verify` with read access: {cause}");
}

/// The file's tags prove that it holds exactly the messages that [`upload`] checked. Returns false if the credentials
/// may not read it.
fn read_back(node: &Node, location: &Location, backup: &Backup, key: &BackupKey) -> anyhow::Result<bool> {
    match location.list() {
        Ok(listing) if !listing.backups.contains(backup) => {
            return Err(Exit::failed(format!("{location} does not list it with its {} bytes", backup.bytes)));
        }
        Ok(_) | Err(Error::Denied(_)) => {}
        Err(error) => return Err(exit_error(error)),
    }
    let reader = match location.read(backup, key) {
        Err(Error::Denied(cause)) => {
            warn_of_no_read_back(&cause);
            return Ok(false);
        }
        reader => reader.map_err(exit_error)?,
    };
    let mut progress = Progress::new("bytes read back");
    let mut bytes = 0;
    for message in reader {
        bytes += message.map_err(exit_error)?.len() as u64;
        progress.set(bytes);
        node.check_running()?;
    }
    Ok(true)
}

/// The cluster, as seen from a blocking thread.
pub(super) struct Node {
    pub(super) client: Client,
    pub(super) net: Arc<dyn Net>,
    pub(super) addresses: Vec<String>,
    pub(super) runtime: Handle,
    /// The end of `--timeout`.
    deadline: Option<Instant>,
}

impl Node {
    pub(super) fn wait<T>(&self, call: impl Future<Output = T>) -> anyhow::Result<T> {
        let stalled = Instant::now() + STALL_TIMEOUT;
        let deadline = self.deadline.map_or(stalled, |deadline| deadline.min(stalled));
        let result = self.runtime.block_on(async { unless_interrupted(timeout_at(deadline, call)).await });
        self.check_running()?;
        result.and_then(Result::ok).ok_or_else(|| {
            Exit::unavailable(format!("take a backup: the node sent nothing for {} s; retry", STALL_TIMEOUT.as_secs()))
        })
    }

    /// Fails after a signal or `--timeout`, so that the upload is removed.
    pub(super) fn check_running(&self) -> anyhow::Result<()> {
        if signals::interrupted().now_or_never().is_some() {
            return Err(Exit::failed("interrupted; no backup was saved"));
        }
        match self.deadline.filter(|deadline| Instant::now() >= *deadline) {
            Some(_) => Err(Exit::unavailable("--timeout has passed; no backup was saved")),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_large_by_the_sum_of_its_shards() {
        let shards = vec![ShardStanding { bytes: 400 << 20, ..ShardStanding::default() }; 3];
        assert!(!is_large(&shards[..2]) && is_large(&shards));
    }
}
