//! What the backup commands do with the log archive: start it, stop it, find it and describe it.

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use kindred_backup::{BackupKey, Error, Listing, Location, Name};
use kindred_connect::{ClusterArgs, RpcContext as _};
use kindred_core::cluster::archive::Archive;
use kindred_core::cluster::version::ClusterVersion;
use kindred_process::output::{Exit, Output};
use kindred_process::text::escaped;
use kindred_replica::archive::ArchivedLog as _;
use kindred_replica::restore::{BackupSummary, Replay};
use kindred_reports::backup::LogDescription;
use kindred_serve::archive::{ArchiveArgs, StoredLog};
use kindred_wire::caller::Role;
use kindred_wire::pb::admin::v1::{BackupShard, SetArchiveRequest};
use serde_json::json;
use tokio::time::{Instant, sleep};

use super::save::Node;
use super::{LocationArgs, exit_error};

/// How long `save` waits for the nodes' first upload.
const UPLOAD_WAIT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// An idle shard's log can end a minute before the others.
const BEHIND_MS: u64 = 90_000;

/// Whether the changes after a new backup reach its location.
#[derive(Debug)]
pub(super) enum ArchiveState {
    Working,
    Failing(String),
    Elsewhere(String),
    Unsupported(String),
}

impl ArchiveState {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::Working => "working",
            Self::Failing(_) => "failing",
            Self::Elsewhere(_) => "elsewhere",
            Self::Unsupported(_) => "unsupported",
        }
    }

    pub(super) fn problem(&self) -> Option<&str> {
        match self {
            Self::Working => None,
            Self::Failing(problem) | Self::Elsewhere(problem) | Self::Unsupported(problem) => Some(problem),
        }
    }
}

/// Refuses a directory at the archive's path that has never had an archive, such as the mount point of a missing
/// volume. It writes nothing.
pub(super) fn require_mounted(node: &Node, args: &LocationArgs) -> anyhow::Result<()> {
    let is_unused = |location: Location| location.list().is_ok_and(|listing| !listing.has_archive_id());
    if args.location.contains("://") || (Path::new(&args.location).exists() && !is_unused(args.open()?)) {
        return Ok(());
    }
    // If the call fails, `require_same_directory` still decides.
    match node.wait(node.client.cluster_status())?.ok().and_then(|status| status.archive) {
        Some(archive) if Path::new(&archive.location) == std::path::absolute(&args.location)? => {
            Err(other_directory(&args.location))
        }
        _ => Ok(()),
    }
}

/// Like [`require_mounted`], for a mount point with earlier backups of its own. Only a backup tells the archive's id.
pub(super) fn require_same_directory(
    (location, listing): (&Location, &Listing),
    backup: &BackupSummary,
) -> anyhow::Result<()> {
    let Some(archive) = &backup.registry.archive else { return Ok(()) };
    let path = location.absolute().map_err(exit_error)?;
    let id = location.archive_id(listing, backup.cluster).map_err(exit_error)?;
    if has_path(archive, &path) && id != Some(archive.id) { Err(other_directory(&path)) } else { Ok(()) }
}

fn has_path(archive: &Archive, path: &str) -> bool {
    let resolve = |path: &str| std::fs::canonicalize(path).unwrap_or_else(|_| path.into());
    resolve(&archive.location) == resolve(path)
}

fn other_directory(path: &str) -> anyhow::Error {
    Exit::refused(format!(
        "{path} is not the directory that has the earlier backups and the log archive; mount their volume there and \
         save again, or if this directory replaces it, pass --new-directory"
    ))
}

/// Tells the cluster about a stored backup. A failure is a state, because it must not fail the backup.
pub(super) fn start(
    node: &Node,
    (location, listing): (&Location, &Listing),
    key: &BackupKey,
    backup: &BackupSummary,
    moves: bool,
) -> ArchiveState {
    if backup.cluster_version < ClusterVersion::ARCHIVE {
        return ArchiveState::Unsupported("the nodes archive changes only after `kindred ctl upgrade finalize`".into());
    }
    let start = || -> anyhow::Result<ArchiveState> {
        let id = location.create_archive_id(listing, backup.cluster)?;
        let shards = backup.shards.iter().map(|(shard, &(term, index))| BackupShard { shard: shard.0, term, index });
        let key = key.node_key().encode().into();
        let location = location.absolute()?;
        let request = SetArchiveRequest { location, id, key, shards: shards.collect(), moves, stops: false };
        let reply = node.wait(node.client.set_archive(request))?.rpc_context("start the log archive")?;
        if reply.id != id {
            let place = escaped(&reply.location);
            return Ok(ArchiveState::Elsewhere(format!(
                "the nodes archive later changes in another location, {place}; to move them here, pass --move-archive"
            )));
        }
        node.wait(first_upload(node))?
    };
    start().unwrap_or_else(|error| ArchiveState::Failing(format!("{error:#}")))
}

async fn first_upload(node: &Node) -> anyhow::Result<ArchiveState> {
    let deadline = Instant::now() + UPLOAD_WAIT;
    loop {
        let status = node.client.cluster_status().await.rpc_context("read the state of the log archive")?;
        let archive = status.archive.unwrap_or_default();
        if archive.is_working {
            return Ok(ArchiveState::Working);
        }
        if archive.problems.len() >= status.nodes.len() || Instant::now() >= deadline {
            let first = archive.problems.first_key_value().map(|(node, problem)| format!("{node}: {problem}"));
            let cause = escaped(&first.unwrap_or_else(|| format!("none has within {} s", UPLOAD_WAIT.as_secs())));
            return Ok(ArchiveState::Failing(format!(
                "no node can archive later changes in this location, so a restore would lose them ({cause}); give the \
                 nodes the same mount or AWS_* variables as this command"
            )));
        }
        sleep(POLL_INTERVAL).await;
    }
}

pub(super) async fn stop(nodes: &ClusterArgs, output: Output) -> anyhow::Result<()> {
    let request = SetArchiveRequest { stops: true, ..SetArchiveRequest::default() };
    nodes.client_as(Role::Operator)?.set_archive(request).await.rpc_context("stop the log archive")?;
    output.print(&json!({ "archive": "off" }), "The nodes archive nothing until the next backup is saved.")
}

/// The archived log of a backup's timeline in one location.
pub(super) struct FoundLog {
    pub(super) log: StoredLog,
    path: String,
    id: Option<u64>,
    /// The location's newest backup, if it is later than the restored one, and that is from another location.
    newer: Option<Name>,
}

impl FoundLog {
    fn open(address: &str, source: &LocationArgs, key: &BackupKey, backup: &BackupSummary) -> Result<Self, Error> {
        let location = Location::open(address, &source.s3_settings())?;
        let listing = location.list()?;
        let newest = listing.backups.iter().map(|it| it.name).rfind(|name| name.cluster == backup.cluster);
        Ok(Self {
            path: location.absolute()?,
            id: location.archive_id(&listing, backup.cluster)?,
            newer: newest
                .filter(|name| name.time_ms > backup.wall_ms && Path::new(address) != Path::new(&source.location)),
            log: StoredLog::list(location, backup.timeline(), key.node_keys())?,
        })
    }

    /// A copy of a directory has its id, and the directories of several machines can have one path.
    fn is_in(&self, archive: &Archive) -> bool {
        self.id == Some(archive.id) && has_path(archive, &self.path)
    }

    /// Names the location of `archive`, which is not this one.
    fn describe_other(&self, archive: &Archive) -> String {
        match has_path(archive, &self.path) {
            true => "another directory with the same path, as on another machine or volume".to_owned(),
            false => escaped(&archive.location).to_string(),
        }
    }

    /// Refuses a log that may end before the cluster did: that of a copy, or of a location that the archive has left.
    /// The operator accepts the loss by naming the location in `--archive`.
    pub(super) fn require_latest(&self, args: &ArchiveArgs, replay: &Replay<'_>) -> anyhow::Result<()> {
        let path = escaped(&self.path);
        let is_named = args.archive.is_some();
        // After a newer backup, `--keep` deletes the log that this one needs.
        let is_continued = |newer: &Name| replay.gaps().is_empty() && newer.incarnation <= replay.backup.incarnation;
        if let Some(newer) = self.newer.filter(|newer| !(is_named && is_continued(newer))) {
            return Err(Exit::refused(format!(
                "{path} has the newer backup {newer}, with later changes, including sign-outs; restore from there"
            )));
        }
        match replay.archive().filter(|archive| !is_named && !self.is_in(archive)) {
            None => Ok(()),
            Some(archive) => Err(Exit::refused(format!(
                "this location may lack the latest changes, including sign-outs, because they were archived in {}; \
                 restore from there, or if that is lost, accept the loss with --archive {path}",
                self.describe_other(archive)
            ))),
        }
    }
}

/// The log that a restore applies to `backup`: that in `source`, or else that in the location which the backup names.
pub(super) fn find(
    args: &ArchiveArgs,
    source: &LocationArgs,
    key: &BackupKey,
    backup: &BackupSummary,
) -> anyhow::Result<Option<FoundLog>> {
    if args.without_archive {
        return Ok(None);
    }
    let open = |address: &str| FoundLog::open(address, source, key, backup);
    let address = args.archive.as_ref().unwrap_or(&source.location);
    let found = open(address).map_err(exit_error)?;
    if !found.log.segments().is_empty() {
        return Ok(Some(found));
    }
    let problem = match (&args.archive, &backup.registry.archive) {
        (None, None) if backup.cluster_version < ClusterVersion::ARCHIVE => return Ok(None),
        // `--keep` can have deleted all of the log, which preceded the backup.
        (None, Some(archive)) if found.is_in(archive) => return Ok(None),
        (None, Some(archive)) => {
            let cause = match open(&archive.location) {
                Ok(other) if other.is_in(archive) && !other.log.segments().is_empty() => return Ok(Some(other)),
                Ok(_) => "the log was not found".to_owned(),
                Err(error) => error.to_string(),
            };
            let place = found.describe_other(archive);
            format!("the changes since this backup, including sign-outs, were archived in {place} ({cause})")
        }
        _ => format!("{address} has no archived log of this cluster and incarnation"),
    };
    Err(Exit::refused(format!(
        "{problem}; pass --archive with the place where that log is now, or --without-archive to lose its changes"
    )))
}

pub(super) fn describe_log(replay: &Replay<'_>) -> LogDescription {
    let times = replay.times();
    let gaps = replay.gaps();
    let latest = times.values().copied().max().unwrap_or_default();
    let behind = times.into_iter().filter(|(shard, at)| gaps.contains(shard) || at + BEHIND_MS < latest);
    let behind: BTreeMap<_, _> = behind.map(|(shard, at)| (shard.0.to_string(), at)).collect();
    LogDescription { entries: replay.entries(), wall_ms: behind.values().copied().min().unwrap_or(latest), behind }
}
