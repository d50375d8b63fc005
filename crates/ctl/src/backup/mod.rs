//! `kindred ctl backup`: saves, lists, verifies and restores backups (docs/how-to/back-up-and-restore.md).

mod archive;
mod attachment;
mod messages;
mod note;
mod parallel;
mod parts;
mod plan;
mod restore;
mod save;
mod save_parts;

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use kindred_backup::{Backup, BackupKey, Error, Listing, Location, Name, PartKind, Restore, RestorePlan, S3Settings};
use kindred_connect::ClusterArgs;
use kindred_core::id::ClusterId;
use kindred_process::output::{Exit, Output, exit, fields, lines, table, thousands, timestamp};
use kindred_process::text::printable;
use kindred_replica::restore::{BackupSummary, Replay};
use kindred_reports::backup as report;
use kindred_serve::archive::StoredLog;
use kindred_wire::pasted;
use serde_json::json;

use self::archive::describe_log;
use self::parts::StoredParts;
use crate::disaster_recovery::{disaster_recovery_error, load_key};

#[derive(Debug, clap::Subcommand)]
pub enum Command {
    /// Create the key that encrypts and authenticates backups. Keep a copy outside the cluster.
    Key {
        /// File to write; must not exist. `-` prints the key.
        #[arg(long, value_name = "FILE")]
        out: PathBuf,
    },
    /// Save a backup of the running cluster, and read it back to verify it.
    ///
    /// From then on, the nodes archive every change in the same location, so they must be able to write there. In JSON,
    /// `archive` is `working`, `failing`, `elsewhere`, or `unsupported` before the upgrade is finalized, and
    /// `archive_problem` explains it. The exit code does not depend on that.
    ///
    /// If a signal interrupts the command, it removes the unfinished backup and exits with 1.
    ///
    /// In the JSON output, `cluster` is the id that a restore needs for --accept-loss, and `wall_ms` is the time of the
    /// backup. `read_back` is false if the credentials may not read the backup. In that case, run `kindred ctl backup
    /// verify` with credentials that may.
    ///
    /// With --keep, `deleted` lists the old backups that were deleted, and `unfinished` lists the interrupted ones that
    /// were removed. Two more fields list what was left in place. Files in `ignored` are damaged or were saved with
    /// another key. Files in `skipped` are locked, archived or expired in the bucket.
    ///
    /// For a per-shard backup, `sources` lists the shards that each node supplied. `relayed_shards` counts the shards
    /// that passed through another node, because their own node is not in --address.
    Save(save::Args),
    /// List the backups in a location, oldest first. Needs no cluster and no key, and checks nothing.
    ///
    /// In JSON, `restored_as` has the incarnations that restores of a backup started, and `restores` all completed
    /// restores, including those of deleted backups. `unfinished` has the per-shard backups that are still being saved
    /// or were interrupted, and `unfinished_restores` the restores with --nodes that some node has not finished.
    List(LocationArgs),
    /// Read a whole backup and the archived log that follows it, and check every record. Needs no cluster.
    ///
    /// In JSON, `log` has the number of archived `entries`, the time up to which they are complete as `wall_ms`, and
    /// the shards whose log ends before that of the others in `behind`.
    Verify {
        #[command(flatten)]
        source: SourceArgs,
        /// Check only the backup.
        #[arg(long)]
        without_archive: bool,
    },
    /// Write the file that `save --attach` stored with a backup, or else with the latest one before it.
    ///
    /// If there is none, nothing is written, and `extracted` is false in JSON.
    Extract(attachment::ExtractArgs),
    /// Turn the log archive off, until the next `save`. A restore then loses every change since the last backup.
    Stop,
    /// Restore a backup onto an empty, stopped node. That node becomes the whole cluster, unless --nodes divides it.
    ///
    /// It applies the archived log to the backup, and refuses while the cluster still has a quorum. Without
    /// --accept-loss, it only verifies both and reports what would be lost.
    ///
    /// In JSON, `restored` is false for a preview, and `skipped` says why nothing was restored: `other_node`,
    /// `has_data`, `already_restored` or `cluster_is_running`. `log` is as in `verify`. `addresses` has the peer
    /// address of each node in the backup. `missing` counts ids without an account; `found_again` and `deleted_again`
    /// are as in `kindred recover`. With --nodes, the counts cover this node's shards, and `placement` has the shards
    /// of each node.
    Restore(restore::Args),
}

#[derive(Debug, clap::Args)]
pub struct LocationArgs {
    /// A directory, or s3://BUCKET/PREFIX with the standard AWS_* environment variables.
    location: String,
    /// If no AWS_* variable gives credentials, ask the EC2 instance metadata service.
    #[arg(long, env = "KINDRED_INSTANCE_CREDENTIALS")]
    instance_credentials: bool,
}

#[derive(Debug, clap::Args)]
struct KeyArgs {
    /// Key file from `kindred ctl backup key`.
    #[arg(long, value_name = "FILE", env = "KINDRED_BACKUP_KEY")]
    backup_key: PathBuf,
}

/// Selects a backup to read.
#[derive(Debug, clap::Args)]
pub struct SourceArgs {
    #[command(flatten)]
    location: LocationArgs,
    #[command(flatten)]
    key: KeyArgs,
    /// The backup's name, as `list` prints it. Default: the newest.
    #[arg(long, value_parser = |text: &str| text.trim().parse::<Name>())]
    name: Option<Name>,
    /// Use only the backups of this cluster, in a location that several share. `list` prints the ids.
    #[arg(long, value_name = "CLUSTER", value_parser = parse_cluster_id)]
    cluster: Option<ClusterId>,
}

fn parse_cluster_id(text: &str) -> Result<ClusterId, &'static str> {
    pasted::hex_id(text).map(ClusterId).ok_or("expected a cluster id, as `kindred ctl backup list` prints")
}

pub async fn run(nodes: &ClusterArgs, command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Key { out } => create_key(&out, output),
        Command::Save(args) => save::run(nodes, args, output).await,
        Command::List(args) => blocking(move || list(&args, output)).await,
        Command::Verify { source, without_archive } => blocking(move || verify(&source, without_archive, output)).await,
        Command::Extract(args) => blocking(move || attachment::extract(&args, output)).await,
        Command::Stop => archive::stop(nodes, output).await,
        Command::Restore(args) => blocking(move || restore::run(&args, output)).await,
    }
}

/// Runs `work` outside the runtime, which `kindred_backup` requires.
async fn blocking(work: impl FnOnce() -> anyhow::Result<()> + Send + 'static) -> anyhow::Result<()> {
    // Not `spawn_blocking`: the runtime would wait for it after `--timeout`.
    let (running, stopped) = tokio::sync::oneshot::channel::<()>();
    let thread = std::thread::Builder::new().name("backup".into()).spawn(move || {
        let _running = running;
        work()
    })?;
    let _ = stopped.await;
    // `process::main` has to see the panic of printing to a closed pipe.
    thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic))
}

fn create_key(out: &Path, output: Output) -> anyhow::Result<()> {
    let text = BackupKey::generate();
    if out == Path::new("-") {
        return output.print(&json!({ "key": text }), text.trim_end());
    }
    if out.symlink_metadata().is_ok() {
        return Err(Exit::usage(format!("{} already exists, and backups may need it; name a new file", out.display())));
    }
    kindred_process::files::write_secret(out, &text).map_err(Exit::usage)?;
    let advice = "Keep a copy outside the cluster and apart from the backups: none can be read without it.";
    output.print(&json!({ "file": out.display().to_string() }), format!("Wrote {}. {advice}", out.display()))
}

fn list(args: &LocationArgs, output: Output) -> anyhow::Result<()> {
    let listing = args.open()?.list().map_err(exit_error)?;
    let mut rows = table(&["name", "taken", "cluster", ">bytes", "restored as incarnation", "per shard"]);
    let mut backups = Vec::new();
    for backup @ Backup { name, .. } in &listing.backups {
        let bytes = listing.total_bytes(backup);
        let is_per_shard = listing.parts_of(*name).any(|(part, _)| part.kind == PartKind::Records);
        let restores = listing.restores.iter().filter(|restore| restore.backup == *name);
        let restored: Vec<_> = restores.map(|restore| restore.incarnation).collect();
        let cluster = name.cluster.to_string();
        let numbers = restored.iter().map(u64::to_string).collect::<Vec<_>>();
        backups.push(report::Listed { backup: identity(name), bytes, restored_as: restored, per_shard: is_per_shard });
        let taken = timestamp(name.time_ms);
        let per_shard = if is_per_shard { "yes" } else { "no" }.to_owned();
        rows.add_row([name.to_string(), taken, cluster, thousands(bytes), numbers.join(", "), per_shard]);
    }
    let mut text = if backups.is_empty() { format!("{} has no backups.", args.location) } else { lines(&rows) };
    let mut restores = Vec::new();
    for Restore { backup, incarnation } in &listing.restores {
        restores.push(marker(backup, *incarnation));
        // The marker outlives its backup, and the next restore may need the number.
        if listing.backups.iter().all(|listed| listed.name != *backup) {
            text = format!("{}\nRestored as incarnation {incarnation}, and since deleted: {backup}", text.trim_end());
        }
    }
    let clusters = listing.backups.iter().map(|backup| backup.name.cluster).collect::<BTreeSet<_>>().len();
    if clusters > 1 {
        let advice = "Choose one for `verify` and `restore` with --cluster.";
        text = format!("{}\nThese are backups of {clusters} clusters. {advice}", text.trim_end());
    }
    let unfinished: Vec<_> = listing.unfinished().iter().map(Name::to_string).collect();
    for name in &unfinished {
        text = format!("{}\nStill being saved, or interrupted: {name}", text.trim_end());
    }
    let mut unfinished_restores = Vec::new();
    for (RestorePlan { backup, incarnation, nodes, .. }, finished) in plan::unfinished(&listing) {
        let restore = marker(&backup, incarnation);
        unfinished_restores.push(report::UnfinishedRestore { restore, nodes: nodes as u64, finished: finished as u64 });
        text = format!(
            "{}\nThe restore of {backup} as incarnation {incarnation} has finished on only {finished} of its {nodes} \
             nodes. Run the same `restore` on the others.",
            text.trim_end()
        );
    }
    let list = report::List { location: args.location.clone(), backups, restores, unfinished, unfinished_restores };
    output.print(&list, text.trim_end())
}

fn identity(name: &Name) -> report::Backup {
    let Name { time_ms, cluster, incarnation } = *name;
    report::Backup { name: name.to_string(), cluster: cluster.to_string(), incarnation, wall_ms: time_ms }
}

fn marker(backup: &Name, incarnation: u64) -> report::RestoreMarker {
    report::RestoreMarker { name: backup.to_string(), cluster: backup.cluster.to_string(), incarnation }
}

fn verify(args: &SourceArgs, without_archive: bool, output: Output) -> anyhow::Result<()> {
    let key = args.key.load()?;
    let location = args.location.open()?;
    let listing = location.list().map_err(exit_error)?;
    let backup = args.select(&listing, None)?;
    let summary = match StoredParts::open(&location, &listing, &backup, &key)? {
        Some(parts) => parts.verify(None).map(|()| parts.manifest.summary)?,
        None => messages::verify(&backup, location.read(&backup, &key))?,
    };
    let backup = Backup { bytes: listing.total_bytes(&backup), ..backup };
    let description = Description { location: &location, backup, summary: &summary };
    let contents = description.contents();
    let text = format!("{}\nThe backup is complete and authentic.", description.text());
    if without_archive {
        return output.print(&report::Verified { contents, log: None }, text);
    }
    let log = StoredLog::list(args.location.open()?, summary.timeline(), key.node_keys()).map_err(exit_error)?;
    let replay = Replay::plan(&summary, Some(&log)).map_err(disaster_recovery_error)?;
    if let Some(shard) = replay.gaps().first() {
        return Err(Exit::refused(format!(
            "{} is intact, but the archived log of shard {shard} lacks some files, so a restore would lose that \
             shard's later changes; save a new backup, and check what deletes files in the location",
            backup.name
        )));
    }
    let log = describe_log(&replay);
    let text = format!("{text} {log}");
    output.print(&report::Verified { contents, log: Some(log) }, text)
}

impl LocationArgs {
    fn s3_settings(&self) -> S3Settings {
        S3Settings::from_env(self.instance_credentials)
    }

    fn open(&self) -> anyhow::Result<Location> {
        Location::open(&self.location, &self.s3_settings()).map_err(exit_error)
    }
}

impl KeyArgs {
    fn load(&self) -> anyhow::Result<BackupKey> {
        load_key(&self.backup_key)
    }
}

impl SourceArgs {
    /// The named backup, or else the newest. In a location that several clusters share, that of `--cluster`, or else
    /// of `preferred`.
    fn select(&self, listing: &Listing, preferred: Option<ClusterId>) -> anyhow::Result<Backup> {
        let candidates = listing.backups.iter().filter(|backup| {
            self.name.is_none_or(|name| name == backup.name)
                && self.cluster.is_none_or(|cluster| cluster == backup.name.cluster)
        });
        let Some(backup) = candidates.max_by_key(|backup| (Some(backup.name.cluster) == preferred, backup.name)) else {
            let location = &self.location.location;
            let name = self.name.map(|name| format!(" {name}")).unwrap_or_default();
            let cluster = self.cluster.map(|cluster| format!(" of cluster {cluster}")).unwrap_or_default();
            return Err(Exit::refused(match self.name.is_none() && listing.backups.is_empty() {
                true => format!("{location} has no backups; check the location, and any rule that expires its files"),
                false => {
                    format!("{location} has no backup{name}{cluster}; `kindred ctl backup list` shows what it has")
                }
            }));
        };
        if self.name.is_none() && self.cluster.is_none() && Some(backup.name.cluster) != preferred {
            warn_of_other_clusters(listing, backup.name.cluster);
        }
        Ok(*backup)
    }
}

/// After a loss, the newest backup may be that of the new, empty cluster.
fn warn_of_other_clusters(listing: &Listing, chosen: ClusterId) {
    let others = listing.backups.iter().filter(|backup| backup.name.cluster != chosen);
    let newest: BTreeMap<_, _> = others.map(|backup| (backup.name.cluster, backup)).collect();
    for (cluster, backup) in newest {
        eprintln!(
            "kindred: warning: this backup is of cluster {chosen}, but the location also has backups of another \
             cluster, last taken {} with {} bytes. To verify or restore that one, pass --cluster {cluster}",
            timestamp(backup.name.time_ms),
            thousands(listing.total_bytes(backup))
        );
    }
}

fn exit_error(error: Error) -> anyhow::Error {
    let message = error.to_string();
    match error {
        Error::Invalid(_) => Exit::usage(message),
        Error::WrongKey => Exit::with_advice(exit::REFUSED, message, "check --backup-key"),
        Error::Damaged(_) | Error::UnknownVersion(_) => Exit::refused(message),
        Error::Rejected(_) | Error::Denied(_) | Error::Inaccessible(_) => Exit::refused(message),
        Error::Unavailable(_) => Exit::unavailable(message),
        Error::Failed(_) => Exit::failed(message),
    }
}

/// What `save`, `verify` and `restore` print about a backup.
struct Description<'a> {
    location: &'a Location,
    /// With the size of all its files.
    backup: Backup,
    summary: &'a BackupSummary,
}

impl Description<'_> {
    fn contents(&self) -> report::Contents {
        let Self { location, backup, summary } = self;
        report::Contents {
            backup: report::Backup {
                name: backup.name.to_string(),
                cluster: summary.cluster.to_string(),
                incarnation: summary.incarnation,
                wall_ms: summary.wall_ms,
            },
            location: location.to_string(),
            cluster_version: summary.cluster_version.0,
            node: summary.node.clone(),
            shards: summary.shards.len(),
            accounts: summary.accounts,
            records: summary.records,
            bytes: backup.bytes,
        }
    }

    fn text(&self) -> String {
        let Self { location, backup, summary } = self;
        fields(&[
            ("location", location.to_string()),
            ("name", backup.name.to_string()),
            ("cluster", summary.cluster.to_string()),
            ("taken", format!("{} by {}", timestamp(summary.wall_ms), printable(&summary.node))),
            ("accounts", thousands(summary.accounts)),
            ("records", format!("{} in {} shards", thousands(summary.records), summary.shards.len())),
            ("bytes", thousands(backup.bytes)),
        ])
    }
}
