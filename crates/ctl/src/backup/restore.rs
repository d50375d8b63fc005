//! `kindred ctl backup restore`.
//!
//! ```text
//!   copy ─► verify ─► ask the nodes ─► reserve the incarnation ─► note ─► write and activate ─► record ─► remove note
//! ```
//!
//! The reservation and the record are markers beside the backups. The note is a file in the data directory, with which
//! a repeated command finishes the last two steps.
//!
//! A per-shard backup is not copied. Its parts are checked against the manifest while they are written.
//!
//! **Invariant:** what is activated is what was verified.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use kindred_backup::{Backup, BackupKey, Error, Listing, LocalCopy, Location, Restore};
use kindred_config::region_keys::KekFile;
use kindred_config::{Config, Overrides};
use kindred_core::cluster::archive::{Archive, ArchiveKey};
use kindred_core::cluster::registry::NodeState;
use kindred_core::id::{ClusterId, RegionIndex};
use kindred_core::limits::INCARNATIONS_MAX;
use kindred_node::vault::KekVault;
use kindred_process::files::sync_parent;
use kindred_process::output::{self, Exit, Output, thousands, timestamp};
use kindred_replica::archive::ArchivedLog;
use kindred_replica::disaster_recovery::{self, RecoveryReport};
use kindred_replica::restore::{self, BackupSummary, Placement, Replay, RestoreTarget};
use kindred_reports::backup as report;
use kindred_rocks::{DamagedStore, RocksEngine};
use kindred_serve::archive::ArchiveArgs;
use kindred_serve::{drill, peer_cache};
use kindred_wire::pasted;

use super::archive::{self, describe_log};
use super::messages::{self, Progress};
use super::note::{NOTE_FILE, Note, read_note, write_note};
use super::parts::StoredParts;
use super::plan::{self, Member, Next};
use super::{Description, SourceArgs, exit_error};
use crate::disaster_recovery::disaster_recovery_error;
use crate::former_cluster;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: SourceArgs,
    /// Configuration file of the node to restore to, which must be stopped.
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    /// Perform the restore. CLUSTER is the cluster id that `save`, `list`, `verify` and the preview print.
    ///
    /// Changes that were not archived are lost permanently, and old data directories can no longer rejoin.
    #[arg(long, value_name = "CLUSTER")]
    accept_loss: Option<String>,
    /// For an init container: do nothing if the node has data, if the cluster is running, or if it was already restored
    /// from this location.
    ///
    /// With --name, only an earlier restore of that backup prevents this one. With --after-incarnation, only a restore
    /// that started a higher incarnation does.
    #[arg(long)]
    if_empty: bool,
    /// Do nothing unless node.name is NAME.
    #[arg(long, value_name = "NAME")]
    only_node: Option<String>,
    /// Divide a per-shard backup among these nodes, comma-separated. Run the same command on each of them.
    ///
    /// In a cluster with several regions, write each as NAME=REGION. Other nodes join with empty data directories.
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with_all = ["only_node", "no_marker"])]
    nodes: Vec<String>,
    /// The highest incarnation that the cluster has reached. Every restore and disaster recovery starts a higher one.
    ///
    /// The location normally records it. Pass this flag if that record may be out of date: after `kindred recover`,
    /// after a restore with --no-marker, or after a restore from another location.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=INCARNATIONS_MAX))]
    after_incarnation: Option<u64>,
    /// Do not record the restore in the location, because it is read-only. Requires --after-incarnation.
    #[arg(long, requires = "after_incarnation", conflicts_with = "if_empty")]
    no_marker: bool,
    /// Practise a restore beside the running cluster. Nothing is written to the location, and the node never talks to
    /// another, sends no webhooks and archives nothing.
    #[arg(long, conflicts_with = "nodes")]
    drill: bool,
    #[command(flatten)]
    log: ArchiveArgs,
}

pub(super) fn run(args: &Args, output: Output) -> anyhow::Result<()> {
    let config = Config::load(&args.config, Overrides::default()).map_err(Exit::usage)?;
    if let Some(only) = args.only_node.as_ref().filter(|only| **only != config.node.name) {
        return skip(output, "other_node", &format!("this is {}, and only {only} is restored", config.node.name));
    }
    let nodes = plan::parse_nodes(&args.nodes, &config.cluster.regions);
    let nodes = nodes.map_err(|problem| Exit::usage(format!("--nodes: {problem}")))?;
    if !nodes.is_empty() && !nodes.contains_key(&config.node.name) {
        let explanation = format!("{} is not in --nodes, so it joins with an empty data directory", config.node.name);
        return if args.if_empty { skip(output, "other_node", &explanation) } else { Err(Exit::usage(explanation)) };
    }
    let accepted = args.accept_loss.as_deref().map(parse_cluster).transpose()?;
    let is_damaged = is_damaged(&config, args.if_empty);
    if !is_damaged && has_data(&config.node.data_dir, args.if_empty)? {
        return keep_data(args, &config.node.data_dir, output);
    }
    let location = args.source.location.open()?;
    let listing = location.list().map_err(exit_error)?;
    if let Some(Restore { backup, incarnation }) = args.earlier_restore(&listing, accepted) {
        let explanation = format!(
            "{backup} was already restored, as incarnation {incarnation}, so this node joins that cluster. If that \
             cluster is lost too, restore with --after-incarnation {incarnation}"
        );
        return skip(output, "already_restored", &explanation);
    }
    let key = args.source.key.load()?;
    let backup = args.source.select(&listing, accepted)?;
    let cluster = backup.name.cluster;
    if let Some(accepted) = accepted.filter(|accepted| *accepted != cluster) {
        let note = if config.cluster.id.is_some() { ", the generated id; cluster.id is only for devices" } else { "" };
        return Err(Exit::usage(format!(
            "--accept-loss {accepted} does not match the backup's cluster {cluster}{note}"
        )));
    }
    if accepted.is_some() {
        config.check_data_dir().map_err(Exit::usage)?;
    }
    let parts = StoredParts::open(&location, &listing, &backup, &key)?;
    let is_copied = parts.is_none() && accepted.is_some();
    let mut copy = is_copied.then(|| copy(&location, &backup, &config.node.data_dir)).transpose()?;
    let summary = match (&parts, &mut copy) {
        (Some(parts), _) => parts.manifest.summary.clone(),
        (None, Some(copy)) => messages::verify(&backup, copy.read(&key))?,
        (None, None) => messages::verify(&backup, location.read(&backup, &key))?,
    };
    let found = archive::find(&args.log, &args.source.location, &key, &summary)?;
    let replay = Replay::plan(&summary, found.as_ref().map(|found| &found.log as &dyn ArchivedLog));
    let replay = replay.map_err(disaster_recovery_error)?;
    found.iter().try_for_each(|found| found.require_latest(&args.log, &replay))?;
    let share = share(&config, &nodes, parts.as_ref(), &replay, &backup)?;
    let member = share.as_ref().map(|(_, member)| *member);
    let after = args.after_incarnation.unwrap_or_default();
    let joined = match plan::next(&listing, backup.name, member, after)? {
        Next::NewIncarnation => None,
        Next::Join(incarnation) => Some(incarnation),
        Next::AlreadyRestored(incarnation) => return refuse_second_restore(args, &config, incarnation, output),
    };
    // An attempt that never activated this data directory did not use its incarnation. Taking a new one each time would
    // let a restarting container exhaust them.
    let reserved = read_note(&config.node.data_dir).filter(|note| note.restore.backup.cluster == cluster);
    let reserved = reserved.map(|note| note.restore.incarnation);
    // The other nodes of a plan cannot know of this node's reservation.
    let reserved = reserved.filter(|number| member.is_none() && listing.is_only_reserved(cluster, *number));
    let before = |number: u64| number.saturating_sub(restore::INCARNATIONS_SKIPPED + 1);
    let latest = reserved.map_or_else(|| listing.latest_incarnation(cluster), before).max(after);
    let target = target(&config, joined.map_or(latest, before), args.drill).map_err(Exit::usage)?;
    let incarnation = restore::plan_restore(&summary, &target).map_err(disaster_recovery_error)?;
    let data_dir = &config.node.data_dir;
    let bytes = listing.total_bytes(&backup);
    let location = &location;
    let mut job = Job { args, data_dir, location, key: &key, backup, bytes, parts, replay, share, target, incarnation };
    if accepted.is_none() {
        return job.preview(output);
    }
    if !args.drill
        && let Some(running) = former_cluster::running(&config, cluster, &summary.registry, incarnation)?
    {
        return refuse_running_cluster(args, &running, output);
    }
    let note = Note { restore: Restore { backup: backup.name, incarnation }, member };
    let damaged = is_damaged.then(|| DamagedStore::lock(data_dir)).transpose()?;
    if args.writes_to_location() {
        job.reserve(note, reserved)?;
        let id = location.create_archive_id(&listing, cluster).map_err(exit_error)?;
        let key = ArchiveKey(key.node_key().encode());
        job.target.archive = Some(Archive { location: location.absolute()?, id, key, backup: BTreeMap::new() });
    }
    damaged.map_or(Ok(()), |store| set_aside(store, data_dir))?;
    job.restore(note, copy, output)
}

fn set_aside(store: DamagedStore, data_dir: &Path) -> anyhow::Result<()> {
    // The directory may be a copy. At its cached addresses, the node would reach the originals and fence them.
    peer_cache::remove(data_dir).context("delete the cache of peer addresses")?;
    let kept = store.set_aside().context("move the damaged store aside")?;
    eprintln!("Moved the damaged store to {}. Delete it when you no longer need it.", kept.display());
    Ok(())
}

/// Uses the data directory's volume, because a container may have no other that is large enough.
fn copy(location: &Location, backup: &Backup, data_dir: &Path) -> anyhow::Result<LocalCopy> {
    let data_dir = std::path::absolute(data_dir)?;
    let directory = data_dir.ancestors().find(|directory| directory.exists()).unwrap_or(&data_dir);
    let mut progress = Progress::new("bytes copied");
    location.copy(backup, directory, &mut |bytes| progress.set(bytes)).map_err(exit_error)
}

fn refuse_running_cluster(args: &Args, running: &str, output: Output) -> anyhow::Result<()> {
    if args.if_empty {
        return skip(output, "cluster_is_running", &format!("{running}, so this node joins it"));
    }
    Err(Exit::refused(format!(
        "{running}, which a restore would stop. A node with an empty data directory joins it without a restore. To \
         practise, pass --drill. If a shard is really lost, stop all nodes first"
    )))
}

/// The placement for `--nodes`, and this node's place in it. `None` if one node restores everything.
fn share(
    config: &Config,
    nodes: &BTreeMap<String, RegionIndex>,
    parts: Option<&StoredParts<'_>>,
    replay: &Replay<'_>,
    backup: &Backup,
) -> anyhow::Result<Option<(Placement, Member)>> {
    let name = &config.node.name;
    let region = &config.node.region;
    let Some((number, (_, listed))) = nodes.iter().enumerate().find(|(_, (node, _))| *node == name) else {
        return Ok(None);
    };
    if config.cluster.regions.get(usize::from(listed.0)) != Some(region) {
        return Err(Exit::usage(format!("--nodes: {name} has node.region {region}, so list it as {name}={region}")));
    }
    let Some(parts) = parts else {
        return Err(Exit::refused(format!(
            "{} is one file, which only one node can restore; omit --nodes, or choose a backup that was saved with \
             --per-shard",
            backup.name
        )));
    };
    let placement = Placement::new(&parts.manifest, replay, nodes);
    let member = Member { id: placement.id, nodes: nodes.len(), number };
    Ok(Some((placement, member)))
}

fn refuse_second_restore(args: &Args, config: &Config, incarnation: u64, output: Output) -> anyhow::Result<()> {
    let explanation = format!(
        "{} was already restored, as incarnation {incarnation}, and a second copy of its shards would diverge from the \
         first. If other nodes have copied them, it can join with an empty data directory. Otherwise empty the data \
         directories of all nodes, and restore each with --after-incarnation {incarnation}",
        config.node.name
    );
    if args.if_empty { skip(output, "already_restored", &explanation) } else { Err(Exit::refused(explanation)) }
}

impl Args {
    fn writes_to_location(&self) -> bool {
        !self.no_marker && !self.drill
    }

    /// The restore after which `--if-empty` must not restore again. Without `--name` that is any restore of the
    /// cluster, because the newest backup is then usually one that the restored cluster saved.
    fn earlier_restore(&self, listing: &Listing, accepted: Option<ClusterId>) -> Option<Restore> {
        let applies = |restore: &&Restore| {
            Some(restore.backup.cluster) == accepted
                && self.source.name.is_none_or(|name| name == restore.backup)
                && restore.incarnation > self.after_incarnation.unwrap_or_default()
        };
        listing.restores.iter().rfind(applies).filter(|_| self.if_empty && !self.drill).copied()
    }
}

fn parse_cluster(text: &str) -> anyhow::Result<ClusterId> {
    pasted::hex_id(text).map(ClusterId).ok_or_else(|| {
        Exit::usage(format!("--accept-loss {text:?} is not a cluster id; `kindred ctl backup list` prints it"))
    })
}

fn skip(output: Output, reason: &str, explanation: &str) -> anyhow::Result<()> {
    let value =
        report::RestoreOutcome::Skipped { restored: false, skipped: reason.into(), message: explanation.into() };
    output.print(&value, format!("Nothing to restore: {explanation}."))
}

/// Whether the restore replaces a damaged store. `--if-empty` runs unattended, so it needs the node's own verdict, and
/// leaves a store that other nodes can rebuild.
fn is_damaged(config: &Config, if_empty: bool) -> bool {
    let data_dir = &config.node.data_dir;
    let is_marked = kindred_rocks::is_marked_damaged(data_dir);
    match if_empty {
        true => is_marked && kindred_serve::damage::peers(config).is_empty(),
        false => {
            is_marked || matches!(RocksEngine::open_read_only(data_dir), Err(kindred_store::engine::Error::Corrupt(_)))
        }
    }
}

/// Whether the data directory belongs to a cluster.
fn has_data(data_dir: &Path, if_empty: bool) -> anyhow::Result<bool> {
    let is_interrupted = data_dir.join(NOTE_FILE).exists();
    let check = || -> anyhow::Result<bool> {
        // An interrupted restore may have left a store that only a writer can open.
        let engine = match is_interrupted {
            true => Some(RocksEngine::open(data_dir).context("is the node stopped?")?),
            false => RocksEngine::open_read_only(data_dir)?,
        };
        Ok(engine.map(|engine| restore::can_restore_into(&*engine)).transpose()? == Some(false))
    };
    match check() {
        // The node reports a store that it cannot read, with the right advice.
        Err(_) if if_empty && !is_interrupted => Ok(true),
        result => result.with_context(|| format!("cannot read data directory {}", data_dir.display())),
    }
}

fn keep_data(args: &Args, data_dir: &Path, output: Output) -> anyhow::Result<()> {
    let directory = data_dir.display();
    if let Some(note) = read_note(data_dir).filter(|_| args.accept_loss.is_some()) {
        finish(args, &args.source.location.open()?, data_dir, note)?;
        return skip(
            output,
            "has_data",
            &format!("{directory} holds the completed restore of {}", note.restore.backup),
        );
    }
    if args.if_empty {
        return skip(output, "has_data", &format!("{directory} has data"));
    }
    let for_share = match args.nodes.is_empty() {
        true => "",
        false => ". If this node joined the restored cluster without its share, stop it and empty the directory first",
    };
    Err(Exit::refused(format!(
        "data directory {directory} belongs to a cluster; restore into an empty one. If a node's data survived, \
         `kindred recover` loses less than a restore{for_share}"
    )))
}

fn target(config: &Config, latest_incarnation: u64, is_drill: bool) -> anyhow::Result<RestoreTarget> {
    let keks = KekFile::for_node(&config.cluster)?;
    let region = (0..).zip(&config.cluster.regions).find(|(_, region)| **region == config.node.region);
    Ok(RestoreTarget {
        name: config.node.name.clone(),
        region: region.map(|(index, _)| RegionIndex(index)).context("node.region is not in cluster.regions")?,
        settings: kindred_serve::shared_settings(config)?,
        vault: Arc::new(KekVault { keks: keks.keks(), env: kindred_client::env::real() }),
        min_incarnation: latest_incarnation.saturating_add(1),
        archive: None,
        is_drill,
    })
}

struct Job<'a> {
    args: &'a Args,
    data_dir: &'a Path,
    location: &'a Location,
    key: &'a BackupKey,
    backup: Backup,
    /// The size of all its files.
    bytes: u64,
    /// `None` if the backup is one file.
    parts: Option<StoredParts<'a>>,
    replay: Replay<'a>,
    share: Option<(Placement, Member)>,
    target: RestoreTarget,
    incarnation: u64,
}

impl Job<'_> {
    fn placement(&self) -> Option<&Placement> {
        self.share.as_ref().map(|(placement, _)| placement)
    }

    fn description<'s>(&'s self, summary: &'s BackupSummary) -> Description<'s> {
        Description { location: self.location, backup: Backup { bytes: self.bytes, ..self.backup }, summary }
    }

    fn report(&self, summary: &BackupSummary, incarnation: u64) -> report::Restore {
        let nodes = summary.registry.nodes.iter().filter(|(_, record)| record.state != NodeState::Gone);
        let placed = self.placement().into_iter().flat_map(|placement| &placement.shards);
        report::Restore {
            contents: self.description(summary).contents(),
            restored: false,
            new_incarnation: incarnation,
            log: describe_log(&self.replay),
            addresses: nodes.map(|(name, record)| (name.clone(), record.node.address.clone())).collect(),
            placement: placed.map(|(node, shards)| (node.clone(), shards.iter().map(|it| it.0).collect())).collect(),
            repairs: None,
        }
    }

    /// The description, and the shards of each node.
    fn text(&self, summary: &BackupSummary) -> String {
        let mut text = self.description(summary).text();
        for (node, shards) in self.placement().into_iter().flat_map(|placement| &placement.shards) {
            let shards: Vec<_> = shards.iter().map(ToString::to_string).collect();
            let shards = if shards.is_empty() { "none".into() } else { shards.join(", ") };
            text = format!("{}\nShards of {node}: {shards}\n", text.trim_end());
        }
        text
    }

    fn preview(&self, output: Output) -> anyhow::Result<()> {
        let own = self.placement().and_then(|placement| placement.shards.get(&self.target.name));
        if let Some(parts) = &self.parts {
            parts.verify(own.map(|own| self.replay.needed_for(own)).as_ref())?;
        }
        let summary = self.replay.backup;
        let incarnation = self.incarnation;
        let log = describe_log(&self.replay);
        if output == Output::Json {
            return output::json(&self.report(summary, incarnation));
        }
        let (checked, result, place) = match own {
            Some(_) => ("This node's share of the backup", "these nodes the".to_owned(), " on each of them"),
            None => ("The backup", format!("{} the whole", self.target.name), ""),
        };
        println!(
            "{}\n{checked} is complete and fits this node. {log}\nA restore permanently loses the changes since {}. No \
             device is signed out.\nDo not continue while a node of the old cluster can be restarted.\n\n\
             Nothing was changed. To make {result} cluster, in incarnation {incarnation}, repeat the command{place} \
             with:\n--name {} --accept-loss {}",
            self.text(summary),
            timestamp(log.wall_ms),
            self.backup.name,
            summary.cluster
        );
        Ok(())
    }

    /// Writes the data directory between the markers, and prints the result. `copy` is that of a single file.
    fn restore(&self, note: Note, copy: Option<LocalCopy>, output: Output) -> anyhow::Result<()> {
        let directory = self.data_dir.display();
        let created = std::fs::create_dir_all(self.data_dir).and_then(|()| sync_parent(self.data_dir));
        let marked = created.and_then(|()| drill::mark(self.data_dir, self.args.drill));
        marked.and_then(|()| write_note(self.data_dir, note)).with_context(|| format!("write to {directory}"))?;
        let engine = RocksEngine::open(self.data_dir);
        let engine = engine.with_context(|| format!("cannot open {directory} (is the node stopped?)"))?;
        let report = self.activate(&engine, copy).context("the restore did not finish; it can be repeated")?;
        drop(engine);
        finish(self.args, self.location, self.data_dir, note)?;
        self.print_result(self.replay.backup, &report, output)
    }

    fn activate(&self, engine: &RocksEngine, copy: Option<LocalCopy>) -> anyhow::Result<RecoveryReport> {
        let Self { replay, target, .. } = self;
        let env = kindred_client::env::real();
        let mut progress = Progress::new("records written");
        let on_progress = &mut |at: disaster_recovery::Progress| progress.set(at.records);
        if let Some(parts) = &self.parts {
            let placement = self.placement();
            return parts
                .consume(|files| restore::restore_shards(engine, replay, target, placement, files, &env, on_progress));
        }
        let mut copy = copy.context("the backup was not copied")?;
        let source = messages::decode(copy.read(self.key).map_err(exit_error)?);
        messages::consume(source, |messages| restore::restore(engine, replay, target, messages, &env, on_progress))
    }

    /// `reserved` is the incarnation that an interrupted attempt has reserved.
    fn reserve(
        &self,
        Note { restore: Restore { backup, incarnation }, member }: Note,
        reserved: Option<u64>,
    ) -> anyhow::Result<()> {
        let Some(member) = member else {
            if reserved != Some(incarnation) {
                self.location.reserve(backup.cluster, incarnation).map_err(reservation_error)?;
            }
            return Ok(());
        };
        let recorded = self.location.record_plan(member.plan(backup, incarnation), None);
        recorded.map_err(exit_error).context("nothing was restored, because --nodes needs to write to the location")?;
        // Of two nodes that begin different plans at once, at least one sees the other's here.
        match plan::next(&self.location.list().map_err(exit_error)?, backup, Some(member), 0)? {
            Next::Join(joined) if joined == incarnation => Ok(()),
            _ => Err(Exit::refused("another restore of this cluster has just run; check it, and repeat the command")),
        }
    }

    fn print_result(&self, summary: &BackupSummary, report: &RecoveryReport, output: Output) -> anyhow::Result<()> {
        let RecoveryReport { incarnation, accounts, entries_restored, deleted_again, missing, .. } = report;
        if output == Output::Json {
            let mut value = self.report(summary, *incarnation);
            value.restored = true;
            value.contents.accounts = *accounts;
            value.repairs = Some(report::Repairs {
                missing: *missing,
                found_again: *entries_restored,
                deleted_again: *deleted_again,
            });
            return output::json(&value);
        }
        let (role, next_step) = match self.share {
            Some(_) => ("part of the", "Start the nodes of --nodes once all of them are restored"),
            None => ("the whole", "Start this node"),
        };
        println!(
            "{}\n{} is now {role} cluster, in incarnation {incarnation}, with {} accounts.",
            self.text(summary),
            self.target.name,
            thousands(*accounts)
        );
        println!("The backup is restored. {}", describe_log(&self.replay));
        crate::disaster_recovery::print_repairs(report);
        if self.args.drill {
            println!("This is a drill. Start this node alone, and delete its data directory afterwards.");
            return Ok(());
        }
        if self.args.no_marker {
            println!("No marker was written, so a later restore needs --after-incarnation {incarnation}.");
        }
        println!(
            "{next_step}. Then start the other nodes with empty data directories; they will join and become voters."
        );
        Ok(())
    }
}

/// `--no-marker` gives up the protection against a second restore, so only a location that refuses writes suggests it.
fn reservation_error(error: Error) -> anyhow::Error {
    let context = match error {
        Error::Denied(_) | Error::Failed(_) => {
            "nothing was restored (for a read-only location, pass --no-marker and --after-incarnation)"
        }
        _ => "nothing was restored",
    };
    exit_error(error).context(context)
}

fn finish(args: &Args, location: &Location, data_dir: &Path, Note { restore, member }: Note) -> anyhow::Result<()> {
    if member.is_some() {
        // The files still hold the staged shards of other nodes, which can be those of a confined region.
        let compacted = RocksEngine::open(data_dir).and_then(|engine| engine.compact_state());
        compacted.context("the data directory is restored, but still has other nodes' shards; repeat the command")?;
    }
    let recorded = match member {
        Some(member) => location.record_plan(member.plan(restore.backup, restore.incarnation), Some(member.number)),
        None if !args.writes_to_location() || drill::is_drill(data_dir) => Ok(()),
        None => location.record(restore),
    };
    let context = "the data directory is restored, but that is not recorded yet; repeat the command";
    recorded.map_err(exit_error).context(context)?;
    let note = data_dir.join(NOTE_FILE);
    std::fs::remove_file(&note).with_context(|| format!("remove {}", note.display()))
}
