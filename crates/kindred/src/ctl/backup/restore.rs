//! `kindred ctl backup restore`.
//!
//! ```text
//!   copy ─► verify ─► reserve the incarnation ─► note ─► write and activate ─► record the restore ─► remove the note
//! ```
//!
//! The reservation and the record are markers beside the backups. The note is a file in the data directory, with which
//! a repeated command finishes the last two steps.
//!
//! **Invariant:** both passes read one private copy, so what is restored is what was verified.

use std::io::Write as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use anyhow::Context as _;
use kindred_backup::{Backup, BackupKey, Error, Listing, LocalCopy, Location, Restore};
use kindred_cli::config::{Config, Overrides};
use kindred_cli::output::{self, Exit, Output, thousands, timestamp};
use kindred_cli::region_keys::KekFile;
use kindred_core::id::{ClusterId, RegionIndex};
use kindred_core::limits::INCARNATIONS_MAX;
use kindred_node::vault::KekVault;
use kindred_replica::disaster_recovery::RecoveryReport;
use kindred_replica::restore::{self, BackupSummary, RestoreTarget};
use kindred_rocks::RocksEngine;
use kindred_wire::pasted;
use serde_json::json;

use super::messages::{self, Progress};
use super::{Description, SourceArgs, exit_error, sync_parent};
use crate::disaster_recovery::disaster_recovery_error;
use crate::serve;

/// Holds the backup's name and the new incarnation, until the location has the record of the restore.
const NOTE_FILE: &str = "RESTORE";

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    source: SourceArgs,
    /// Configuration file of the node to restore to, which must be stopped.
    #[arg(long, value_name = "FILE", env = "KINDRED_CONFIG")]
    config: PathBuf,
    /// Perform the restore. CLUSTER is the cluster id that `save`, `list`, `verify` and the preview print.
    ///
    /// Writes since the backup are lost permanently, and old data directories can no longer rejoin.
    #[arg(long, value_name = "CLUSTER")]
    accept_loss: Option<String>,
    /// For an init container: do nothing if the node has data, or if the cluster was already restored from here.
    ///
    /// With --name, only an earlier restore of that backup counts. With --after-incarnation, only a later one.
    #[arg(long)]
    if_empty: bool,
    /// Do nothing unless node.name is NAME.
    #[arg(long, value_name = "NAME")]
    only_node: Option<String>,
    /// The highest incarnation that the cluster has reached, if the location may not show it: after `kindred recover`,
    /// or a restore with --no-marker or from another location.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(..=INCARNATIONS_MAX))]
    after_incarnation: Option<u64>,
    /// Write nothing to the location, because it is read-only or this is a drill.
    #[arg(long, requires = "after_incarnation", conflicts_with = "if_empty")]
    no_marker: bool,
}

pub(super) fn run(args: &Args, output: Output) -> anyhow::Result<()> {
    let config = Config::load(&args.config, Overrides::default()).map_err(Exit::usage)?;
    if let Some(only) = args.only_node.as_ref().filter(|only| **only != config.node.name) {
        return skip(output, "other_node", &format!("this is {}, and only {only} is restored", config.node.name));
    }
    let accepted = args.accept_loss.as_deref().map(parse_cluster).transpose()?;
    if has_data(&config.node.data_dir, args.if_empty)? {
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
    let (key, backup) = (args.source.key.load()?, args.source.select(&listing, accepted)?);
    let cluster = backup.name.cluster;
    if let Some(accepted) = accepted.filter(|accepted| *accepted != cluster) {
        let note = if config.cluster.id.is_some() { ", the generated id; cluster.id is only for devices" } else { "" };
        return Err(Exit::usage(format!(
            "--accept-loss {accepted} does not match the backup's cluster {cluster}{note}"
        )));
    }
    // An attempt that never activated this data directory did not use its incarnation. Taking a new one each time would
    // let a restarting container exhaust them.
    let reserved = read_note(&config.node.data_dir).filter(|note| note.backup.cluster == cluster);
    let reserved = reserved.map(|note| note.incarnation).filter(|number| listing.is_only_reserved(cluster, *number));
    let before_reserved = reserved.map(|number| number.saturating_sub(restore::INCARNATIONS_SKIPPED + 1));
    let latest = before_reserved.unwrap_or_else(|| listing.latest_incarnation(cluster));
    let target = target(&config, latest.max(args.after_incarnation.unwrap_or_default())).map_err(Exit::usage)?;
    let job = Job { args, data_dir: &config.node.data_dir, location, key, backup, target, reserved };
    if accepted.is_none() {
        return job.preview(output);
    }
    config.check_data_dir().map_err(Exit::usage)?;
    job.restore(output)
}

impl Args {
    /// The restore after which `--if-empty` must not restore again. Without `--name` that is any restore of the
    /// cluster, because the newest backup is then usually one that the restored cluster saved.
    fn earlier_restore(&self, listing: &Listing, accepted: Option<ClusterId>) -> Option<Restore> {
        let applies = |restore: &&Restore| {
            Some(restore.backup.cluster) == accepted
                && self.source.name.is_none_or(|name| name == restore.backup)
                && restore.incarnation > self.after_incarnation.unwrap_or_default()
        };
        listing.restores.iter().rfind(applies).filter(|_| self.if_empty).copied()
    }
}

fn parse_cluster(text: &str) -> anyhow::Result<ClusterId> {
    pasted::hex_id(text).map(ClusterId).ok_or_else(|| {
        Exit::usage(format!("--accept-loss {text:?} is not a cluster id; `kindred ctl backup list` prints it"))
    })
}

fn skip(output: Output, reason: &str, explanation: &str) -> anyhow::Result<()> {
    let value = json!({ "restored": false, "skipped": reason, "message": explanation });
    output.print(&value, format!("Nothing to restore: {explanation}."))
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
    if let Some(restore) = read_note(data_dir).filter(|_| args.accept_loss.is_some()) {
        finish(args, &args.source.location.open()?, data_dir, restore)?;
        return skip(output, "has_data", &format!("{directory} holds the completed restore of {}", restore.backup));
    }
    if args.if_empty {
        return skip(output, "has_data", &format!("{directory} has data"));
    }
    Err(Exit::refused(format!(
        "data directory {directory} belongs to a cluster; restore into an empty one. If a node's data survived, \
         `kindred recover` loses less than a restore"
    )))
}

fn target(config: &Config, latest_incarnation: u64) -> anyhow::Result<RestoreTarget> {
    let keks = KekFile::for_node(&config.cluster)?;
    let region = (0..).zip(&config.cluster.regions).find(|(_, region)| **region == config.node.region);
    Ok(RestoreTarget {
        name: config.node.name.clone(),
        region: region.map(|(index, _)| RegionIndex(index)).context("node.region is not in cluster.regions")?,
        settings: serve::shared_settings(config)?,
        vault: Arc::new(KekVault { keks: keks.keks(), env: kindred_client::env::real() }),
        min_incarnation: latest_incarnation.saturating_add(1),
    })
}

struct Job<'a> {
    args: &'a Args,
    data_dir: &'a Path,
    location: Location,
    key: BackupKey,
    backup: Backup,
    target: RestoreTarget,
    /// The incarnation that an interrupted attempt has reserved.
    reserved: Option<u64>,
}

impl Job<'_> {
    fn preview(&self, output: Output) -> anyhow::Result<()> {
        let summary = messages::verify(&self.backup, self.location.read(&self.backup, &self.key))?;
        let incarnation = restore::plan_restore(&summary, &self.target).map_err(disaster_recovery_error)?;
        let description = Description { location: &self.location, backup: self.backup, summary: &summary };
        if output == Output::Json {
            let mut value = description.json();
            (value["restored"], value["new_incarnation"]) = (json!(false), json!(incarnation));
            return output::json(&value);
        }
        println!(
            "{}\nThe backup is complete and fits this node. A restore permanently loses the registrations, links and \
             other changes since {}. Gateways that kept running replay the sign-outs that they know. No device is \
             signed out.\nDo not continue while a node of the old cluster runs or can be restarted.\n\n\
             Nothing was changed. To make {} the whole cluster, in incarnation {incarnation}, repeat the command \
             with:\n--name {} --accept-loss {}",
            description.text(),
            timestamp(summary.wall_ms),
            self.target.name,
            self.backup.name,
            summary.cluster
        );
        Ok(())
    }

    fn restore(&self, output: Output) -> anyhow::Result<()> {
        let mut copy = self.copy()?;
        let summary = messages::verify(&self.backup, copy.read(&self.key))?;
        let incarnation = restore::plan_restore(&summary, &self.target).map_err(disaster_recovery_error)?;
        if !self.args.no_marker && self.reserved != Some(incarnation) {
            self.location.reserve(summary.cluster, incarnation).map_err(reservation_error)?;
        }
        let restore = Restore { backup: self.backup.name, incarnation };
        let report = self.write(&mut copy, &summary, restore)?;
        finish(self.args, &self.location, self.data_dir, restore)?;
        self.print_result(&summary, &report, output)
    }

    /// Uses the data directory's volume, because a container may have no other that is large enough.
    fn copy(&self) -> anyhow::Result<LocalCopy> {
        let data_dir = std::path::absolute(self.data_dir)?;
        let directory = data_dir.ancestors().find(|directory| directory.exists()).unwrap_or(&data_dir);
        let mut progress = Progress::new("bytes copied");
        self.location.copy(&self.backup, directory, &mut |bytes| progress.set(bytes)).map_err(exit_error)
    }

    fn write(&self, copy: &mut LocalCopy, summary: &BackupSummary, restore: Restore) -> anyhow::Result<RecoveryReport> {
        let directory = self.data_dir.display();
        let created = std::fs::create_dir_all(self.data_dir).and_then(|()| sync_parent(self.data_dir));
        created.and_then(|()| write_note(self.data_dir, restore)).with_context(|| format!("write to {directory}"))?;
        let engine = RocksEngine::open(self.data_dir);
        let engine = engine.with_context(|| format!("cannot open {directory} (is the node stopped?)"))?;
        let (env, mut progress) = (kindred_client::env::real(), Progress::new("records written"));
        let source = messages::decode(copy.read(&self.key).map_err(exit_error)?);
        let report = messages::consume(source, |messages| {
            restore::restore(&*engine, summary, &self.target, messages, &env, &mut |at| progress.set(at.records))
        });
        report.context("the restore did not finish; it can be repeated")
    }

    fn print_result(&self, summary: &BackupSummary, report: &RecoveryReport, output: Output) -> anyhow::Result<()> {
        let description = Description { location: &self.location, backup: self.backup, summary };
        let RecoveryReport { incarnation, accounts, entries_restored, deleted_again, missing, .. } = report;
        if output == Output::Json {
            let mut value = description.json();
            (value["restored"], value["new_incarnation"]) = (json!(true), json!(incarnation));
            (value["accounts"], value["missing"]) = (json!(accounts), json!(missing));
            (value["found_again"], value["deleted_again"]) = (json!(entries_restored), json!(deleted_again));
            return output::json(&value);
        }
        println!(
            "{}\n{} is now the whole cluster, in incarnation {incarnation}, with {} accounts.",
            description.text(),
            self.target.name,
            thousands(*accounts)
        );
        crate::disaster_recovery::print_repairs(report);
        if self.args.no_marker {
            println!("No marker was written, so a later restore needs --after-incarnation {incarnation}.");
        }
        println!(
            "Start this node. Then start the other nodes with empty data directories; they will join and become voters."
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

fn finish(args: &Args, location: &Location, data_dir: &Path, restore: Restore) -> anyhow::Result<()> {
    if !args.no_marker {
        let context = "the data directory is restored, but that is not recorded yet; repeat the command";
        location.record(restore).map_err(exit_error).context(context)?;
    }
    let note = data_dir.join(NOTE_FILE);
    std::fs::remove_file(&note).with_context(|| format!("remove {}", note.display()))
}

fn write_note(data_dir: &Path, Restore { backup, incarnation }: Restore) -> std::io::Result<()> {
    let path = data_dir.join(NOTE_FILE);
    let mut file = std::fs::File::create(&path)?;
    writeln!(file, "{backup} {incarnation}")?;
    file.sync_all().and_then(|()| sync_parent(&path))
}

fn read_note(data_dir: &Path) -> Option<Restore> {
    let text = std::fs::read_to_string(data_dir.join(NOTE_FILE)).ok()?;
    let (backup, incarnation) = text.trim_end().split_once(' ')?;
    Some(Restore { backup: backup.parse().ok()?, incarnation: incarnation.parse().ok()? })
}
