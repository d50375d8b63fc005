//! `kindred recover`: turns a stopped node into the whole cluster after a permanent loss of quorum. Without
//! `--accept-loss` it only reports what would be lost (docs/how-to/disaster-recovery.md).

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use kindred_backup::{Location, NodeKey, S3Settings};
use kindred_config::Config;
use kindred_core::cluster::archive::Timeline;
use kindred_core::cluster::registry::Registry;
use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::id::ShardId;
use kindred_process::output::{self, Exit, Output, lines, table, thousands, timestamp};
use kindred_process::progress::spinner;
use kindred_replica::Error;
use kindred_replica::archive::ArchivedLog as _;
use kindred_replica::disaster_recovery::{self, DataDirInfo, Extended, Plan, RecoveryReport, ShardSource, Space};
use kindred_rocks::RocksEngine;
use kindred_serve::archive::{ArchiveArgs, StoredLog};
use kindred_serve::peer_cache;
use kindred_store::engine::Engine;
use kindred_wire::pasted;
use serde_json::{Value, json};

use crate::former_cluster;

const METADATA_SHARD: ShardId = ShardId(1);

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    recovery: DisasterRecoveryArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

/// Flags shared with `kindred ctl recover`.
#[derive(Debug, clap::Args)]
pub struct DisasterRecoveryArgs {
    /// Configuration file of the surviving node, which must be stopped.
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    /// Data directory of another surviving, stopped node; may be repeated.
    ///
    /// Each shard is taken from the data directory with the most recent log. These directories are only read. In a
    /// cluster of more than three nodes, no node has every shard, so give all that survive.
    #[arg(long, value_name = "DIR")]
    also: Vec<PathBuf>,
    /// Give up these shards, of which no data directory has a replica, and recover the rest; comma-separated.
    ///
    /// Of a shard whose replica lacks some slots, only those are given up.
    /// Their accounts are lost permanently. The account ids stay reserved, and can only be imported again.
    #[arg(long, value_name = "SHARDS", value_delimiter = ',')]
    abandon_shards: Vec<u32>,
    #[command(flatten)]
    log: ArchiveArgs,
    /// Key file from `kindred ctl backup key`. Only needed if the archived log has used another key than the survivor.
    #[arg(long, value_name = "FILE")]
    backup_key: Option<PathBuf>,
    /// To read the archived log from S3 when no AWS_* variable gives credentials, ask the EC2 instance metadata
    /// service.
    #[arg(long, env = "KINDRED_INSTANCE_CREDENTIALS")]
    instance_credentials: bool,
    /// Perform the recovery. CLUSTER is the cluster id that is printed without this flag.
    ///
    /// Writes that only the lost nodes had are lost permanently, and their data directories can no longer rejoin.
    #[arg(long, value_name = "CLUSTER")]
    accept_loss: Option<String>,
}

pub fn run(args: &Args) -> anyhow::Result<()> {
    recover(&args.recovery, args.output)
}

pub fn recover(args: &DisasterRecoveryArgs, output: Output) -> anyhow::Result<()> {
    // The caller may be inside a runtime, where a backup location cannot be read.
    let result = std::thread::scope(|scope| scope.spawn(|| recover_blocking(args, output)).join());
    result.unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

/// The surviving data directories, and what a recovery would take from them.
struct Survivors {
    engines: Vec<Arc<dyn Engine>>,
    map: ShardMap,
    found: Vec<DataDirInfo>,
    plan: Plan,
}

impl Survivors {
    fn inspect(engines: Vec<Arc<dyn Engine>>, map: ShardMap, directories: &[&PathBuf]) -> anyhow::Result<Self> {
        let inspected = engines.iter().zip(directories).map(|(disk, directory)| {
            disaster_recovery::inspect(disk.as_ref(), &map)
                .map_err(disaster_recovery_error)
                .with_context(|| directory.display().to_string())
        });
        let found = inspected.collect::<anyhow::Result<Vec<_>>>()?;
        let plan = disaster_recovery::plan(&found, &map).map_err(disaster_recovery_error)?;
        Ok(Self { engines, map, found, plan })
    }

    fn registry(&self) -> Registry {
        self.found.iter().map(|found| &found.registry).max_by_key(|it| it.version).cloned().unwrap_or_default()
    }

    /// The archived log, if the cluster has one and it may hold more than the data directories.
    fn archived_log(&self, args: &DisasterRecoveryArgs) -> anyhow::Result<Option<(Timeline, StoredLog)>> {
        let archive = self.registry().archive.filter(|_| !self.plan.is_lossless() && !args.log.without_archive);
        let Some((archive, survivor)) = archive.zip(self.found.first()) else { return Ok(None) };
        let own = survivor.incarnations.own;
        let timeline = Timeline { cluster: survivor.cluster, incarnation: own.number, tag: own.tag };
        let mut keys = args.backup_key.as_deref().map(load_key).transpose()?.map_or(Vec::new(), |key| key.node_keys());
        let list = || {
            keys.push(NodeKey::decode(&archive.key.0)?);
            let address = args.log.archive.as_ref().unwrap_or(&archive.location);
            let location = Location::open(address, &S3Settings::from_env(args.instance_credentials))?;
            // A copy of a bucket has no marker, so a location that the operator names must have segments instead.
            if args.log.archive.is_none() {
                location.check_archive_id(timeline.cluster, archive.id)?;
            }
            let log = StoredLog::list(location, timeline, keys)?;
            let is_wrong = args.log.archive.is_some() && log.segments().is_empty();
            anyhow::ensure!(!is_wrong, "{address} has none of this cluster and incarnation");
            Ok(log)
        };
        let advice = "pass --archive with the place where it is now, or --without-archive if it is lost";
        let log = list().map_err(|error| Exit::refused(format!("cannot read the archived log: {error}; {advice}")))?;
        Ok(Some((timeline, log)))
    }
}

fn recover_blocking(args: &DisasterRecoveryArgs, output: Output) -> anyhow::Result<()> {
    let config = Config::load_offline(&args.config).map_err(Exit::usage)?;
    let map = ShardMap::initial(&config.cluster.regions, config.cluster.shards_per_region);
    let directories: Vec<_> = std::iter::once(&config.node.data_dir).chain(&args.also).collect();
    let engines = directories.iter().map(|directory| open(directory)).collect::<anyhow::Result<Vec<_>>>()?;
    let disks: Vec<_> = engines.iter().map(Arc::as_ref).collect();
    let map = disaster_recovery::latest_map(&disks, &map).map_err(disaster_recovery_error)?;
    let mut survivors = Survivors::inspect(engines, map, &directories)?;
    let log = survivors.archived_log(args)?;
    if let Some((timeline, log)) = &log {
        let extended = disaster_recovery::extend_logs(&survivors.engines, &survivors.map, *timeline, log);
        let Extended { disks, map, gaps } = extended.map_err(disaster_recovery_error)?;
        for shard in gaps {
            eprintln!(
                "warning: the archived log does not continue the replicas of shard {shard}; a restore may lose less"
            );
        }
        survivors = Survivors::inspect(disks, map, &directories)?;
    }
    let registry = survivors.registry();
    let Survivors { engines, map, found, plan } = survivors;
    let disks: Vec<_> = engines.iter().map(Arc::as_ref).collect();
    let space = Space::measure(&disks, &plan).map_err(disaster_recovery_error)?;
    let abandoned: Vec<_> = args.abandon_shards.iter().copied().map(ShardId).collect();
    let checked = check_abandoned(&plan, &abandoned);
    if let Some(warning) = space.warning() {
        eprintln!("warning: {warning}");
    }
    let report = Report { config: &config, map: &map, found: &found, plan: &plan, space, has_archive: log.is_some() };
    let cluster = plan.cluster.to_string();
    let Some(accepted) = &args.accept_loss else {
        report.print_plan(output)?;
        checked?;
        if output == Output::Table {
            report.print_command(args);
        }
        return Ok(());
    };
    if pasted::hex_id(accepted) != Some(plan.cluster.0) {
        // Two clusters can have the same `cluster.id`, so it would not confirm which of them this is.
        let note = if config.cluster.id.is_some() { ", the generated id; cluster.id is only for devices" } else { "" };
        return Err(Exit::usage(format!("--accept-loss {accepted} does not match the cluster id {cluster}{note}")));
    }
    checked?;
    if let Some(running) = former_cluster::running(&config, plan.cluster, &registry, plan.incarnation)? {
        return Err(Exit::refused(format!(
            "{running}. A recovery would stop those nodes; if you need one, stop them first"
        )));
    }
    // The data directory may be a copy. At their cached addresses, it would reach the original nodes and fence them.
    let data_dir = &config.node.data_dir;
    peer_cache::remove(data_dir).with_context(|| format!("delete the peer addresses in {}", data_dir.display()))?;
    let bar = spinner("records");
    let env = kindred_client::env::real();
    let result = disaster_recovery::recover_without(&disks, &map, &abandoned, &env, &mut |progress| {
        bar.set_position(progress.records)
    });
    bar.finish_and_clear();
    report.print_result(&result.map_err(disaster_recovery_error)?, output)
}

/// Adds the flags that resolve a refusal.
fn check_abandoned(plan: &Plan, abandoned: &[ShardId]) -> anyhow::Result<()> {
    let Err(error) = plan.check_abandoned(abandoned) else { return Ok(()) };
    let lost: Vec<_> = plan.lost.iter().map(|lost| lost.shard).collect();
    if !lost.is_empty() && plan.check_abandoned(&lost).is_ok() {
        return Err(Exit::refused(format!("{error} (--also DIR, or --abandon-shards {})", joined(&lost))));
    }
    Err(disaster_recovery_error(error))
}

fn joined(shards: &[impl ToString]) -> String {
    shards.iter().map(ToString::to_string).collect::<Vec<_>>().join(",")
}

/// Opens the store of a stopped node, without creating one.
fn open(directory: &Path) -> anyhow::Result<Arc<dyn Engine>> {
    let unreadable = |error| Exit::usage(format!("cannot read data directory {}: {error}", directory.display()));
    if !directory.join("CURRENT").try_exists().map_err(unreadable)? {
        return Err(Exit::usage(format!("{} is not a Kindred data directory", directory.display())));
    }
    let engine = RocksEngine::open(directory);
    Ok(engine.with_context(|| format!("cannot open {} (is the node stopped?)", directory.display()))?)
}

pub fn disaster_recovery_error(error: Error) -> anyhow::Error {
    match error {
        Error::Unrecoverable(message) => Exit::refused(message),
        error => error.into(),
    }
}

struct Report<'a> {
    config: &'a Config,
    map: &'a ShardMap,
    found: &'a [DataDirInfo],
    plan: &'a Plan,
    space: Space,
    /// The replicas include the archived log.
    has_archive: bool,
}

impl Report<'_> {
    fn survivor(&self) -> &str {
        &self.config.node.name
    }

    /// In JSON, the metadata shard is also `directory`, because scripts may rely on that.
    fn region(&self, source: &ShardSource) -> &str {
        source.home.and_then(|home| self.map.region_name(home)).unwrap_or("directory")
    }

    fn json(&self) -> Value {
        let shards = self.plan.shards.iter().map(|source| {
            let replicas = self.found.iter().enumerate().filter_map(|(index, found)| {
                let replica = found.shards.get(&source.shard)?;
                Some(json!({
                    "node": found.node, "taken": index == source.from, "last_index": replica.last, "term": replica.term,
                    "applied_index": replica.applied, "wall_ms": replica.wall_ms, "voters": replica.voters(),
                    "complete": replica.is_complete(), "diverged": replica.is_diverged,
                }))
            });
            json!({
                "shard": source.shard.0, "of": self.region(source), "whole": source.is_lossless,
                "unassigned": source.is_unassigned, "replicas": replicas.collect::<Vec<_>>(),
            })
        });
        json!({
            "cluster": self.plan.cluster.to_string(), "survivor": self.survivor(), "incarnation": self.plan.incarnation,
            "instead_of": self.plan.supersedes, "whole": self.plan.is_lossless(), "shards": shards.collect::<Vec<_>>(),
            "lost_shards": self.lost_json(), "needed_bytes": self.space.needed_bytes,
            "free_bytes": self.space.free_bytes, "archive": self.has_archive,
        })
    }

    fn lost_json(&self) -> Value {
        let shards = self.plan.lost.iter().map(|lost| {
            let slots: Vec<_> = lost.slots.ranges().iter().map(|range| [range.start, range.end - 1]).collect();
            let region = lost.region.as_deref().unwrap_or("directory");
            json!({ "shard": lost.shard.0, "of": region, "slots": slots, "nodes": lost.nodes })
        });
        shards.collect()
    }

    fn print_plan(&self, output: Output) -> anyhow::Result<()> {
        if output == Output::Json {
            return output::json(&self.json());
        }
        let mut rows =
            table(&["shard", "region", "node", "last index", "term", "applied", "time", "voters", "selected"]);
        for source in &self.plan.shards {
            for (index, found) in self.found.iter().enumerate() {
                let Some(replica) = found.shards.get(&source.shard) else { continue };
                rows.add_row([
                    source.shard.to_string(),
                    if source.shard == METADATA_SHARD { "metadata" } else { self.region(source) }.to_owned(),
                    found.node.clone(),
                    replica.last.to_string(),
                    replica.term.to_string(),
                    replica.applied.to_string(),
                    timestamp(replica.wall_ms),
                    replica.voters().join(","),
                    if index == source.from { "yes" } else { "no" }.to_owned(),
                ]);
            }
        }
        let archive = if self.has_archive { "\nThe replicas include what the archived log adds to them." } else { "" };
        println!("{rows}{archive}\n\n{}", self.assessment());
        for source in self.plan.shards.iter().filter(|source| source.is_unassigned && !source.is_lossless) {
            let shard = source.shard;
            let node = &self.found[source.from].node;
            println!("Shard {shard} had moved, or was moving, away from {node}. Check the time of that replica.");
        }
        for found in self.found {
            for (shard, _) in found.shards.iter().filter(|(_, replica)| replica.is_diverged) {
                println!("Shard {shard} has diverged on {}. That replica is only a last resort.", found.node);
            }
        }
        self.print_lost();
        let mib = |bytes: u64| thousands(bytes.div_ceil(1 << 20));
        let free = self.space.free_bytes.map(|free| format!(", which has {} MiB free", mib(free))).unwrap_or_default();
        println!(
            "\nThe recovery needs up to {} MiB on the disk of {}{free}.",
            mib(self.space.needed_bytes),
            self.survivor()
        );
        Ok(())
    }

    fn print_lost(&self) {
        if self.plan.lost.is_empty() {
            return;
        }
        let mut rows = table(&["shard", "region", "slots", "last on"]);
        for lost in &self.plan.lost {
            let region = lost.region.clone().unwrap_or_else(|| "directory".into());
            rows.add_row([lost.shard.to_string(), region, lost.slot_ranges(), lost.nodes.join(",")]);
        }
        println!(
            "\nThe given data directories have no copy of these slots:\n\n{}\nIf a replica was being moved, the node \
             that it was leaving may have them too. Abandoning a region's shard loses all accounts in the listed \
             slots. A directory shard is rebuilt from the accounts.",
            lines(&rows)
        );
        for lost in self.plan.lost.iter().filter(|lost| lost.has_replica) {
            println!("Shard {} has a replica that lacks only these slots. Abandoning it keeps its others.", lost.shard);
        }
    }

    fn print_command(&self, args: &DisasterRecoveryArgs) {
        let mut flags: String = args.also.iter().map(|directory| format!(" --also {}", directory.display())).collect();
        if !args.abandon_shards.is_empty() {
            flags += &format!(" --abandon-shards {}", joined(&args.abandon_shards));
        }
        flags.extend(args.log.archive.iter().map(|location| format!(" --archive {location}")));
        flags.extend(args.log.without_archive.then_some(" --without-archive"));
        println!(
            "\nNothing was changed. To make {} the whole cluster and accept any loss, run:\nkindred recover --config \
             {}{flags} --accept-loss {}",
            self.survivor(),
            args.config.display(),
            self.plan.cluster
        );
    }

    fn assessment(&self) -> String {
        if let Some(current) = self.plan.supersedes {
            return format!(
                "The cluster was already recovered without these data directories and is now in incarnation \
                 {current}. If that was a mistake, recovering again restores the state found here and discards all \
                 writes since the earlier recovery. Stop all nodes first."
            );
        }
        let lost: Vec<_> = self.plan.shards.iter().filter(|source| !source.is_lossless).collect();
        if self.plan.is_lossless() {
            return "These data directories hold a majority of every shard, so no acknowledged write is missing. You \
                 probably do not need a recovery: restart these nodes and the cluster will resume."
                .into();
        }
        let shards: BTreeSet<_> = lost.iter().map(|source| &source.shard).chain(&self.plan.missing).collect();
        let shards: Vec<_> = shards.into_iter().map(ToString::to_string).collect();
        let times = lost.iter().filter_map(|source| self.found[source.from].shards.get(&source.shard));
        let Some(since) = times.map(|replica| replica.wall_ms).min() else {
            return format!("These data directories hold a majority of every shard except {}.", shards.join(", "));
        };
        format!(
            "These data directories hold no majority of shards {}. Writes that only the lost nodes had will be lost \
             permanently: links, sign-outs and other changes since {}, or since the selected replicas began to lag. \
             Sessions found here are kept, and no device is signed out.\nDo not continue if a lost node can be \
             restarted or its disk can be read: start it, or pass its data directory with --also.",
            shards.join(", "),
            timestamp(since)
        )
    }

    fn print_result(&self, result: &RecoveryReport, output: Output) -> anyhow::Result<()> {
        let RecoveryReport { incarnation, accounts, entries_restored, deleted_again, missing, .. } = result;
        if output == Output::Json {
            let sample: Vec<_> = result.missing_sample.iter().map(ToString::to_string).collect();
            return output::json(&json!({
                "cluster": self.plan.cluster.to_string(), "survivor": self.survivor(), "incarnation": incarnation,
                "whole": self.plan.is_lossless(), "accounts": accounts, "entries": result.entries,
                "found_again": entries_restored, "deleted_again": deleted_again, "missing": missing,
                "missing_some": sample, "lost_shards": self.lost_json(), "abandoned_accounts": result.abandoned,
            }));
        }
        println!(
            "{} is now the whole cluster, in incarnation {incarnation}, with {accounts} accounts.",
            self.survivor()
        );
        self.plan.lost.iter().for_each(|lost| println!("Abandoned {lost}"));
        if result.abandoned > 0 {
            println!(
                "{} accounts of abandoned or partly deleted slots are lost; their ids stay reserved",
                result.abandoned
            );
        }
        print_repairs(result);
        println!(
            "Start this node. Then start the other nodes with empty data directories; they will join and become \
             voters again.\nDo not start a node with its old data directory: the cluster will reject it."
        );
        Ok(())
    }
}

/// Prints where the shards disagreed about accounts.
pub fn print_repairs(result: &RecoveryReport) {
    let RecoveryReport { entries_restored, deleted_again, missing, .. } = result;
    for (count, description) in [
        (entries_restored, "accounts missing from the account directory were added to it again"),
        (deleted_again, "accounts whose deletion had been lost were deleted again"),
        (missing, "ids in the account directory have no account and can be registered again"),
    ] {
        if *count > 0 {
            println!("{count} {description}");
        }
    }
    for account in &result.missing_sample {
        println!("  {account}");
    }
}

pub(crate) fn load_key(path: &Path) -> anyhow::Result<kindred_backup::BackupKey> {
    let parse =
        || Ok::<_, anyhow::Error>(kindred_backup::BackupKey::parse(&kindred_process::text_file::read_lossy(path)?)?);
    parse().map_err(|error| Exit::usage(format!("--backup-key {}: {error}", path.display())))
}
