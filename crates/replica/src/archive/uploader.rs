//! Uploads a replica's applied entries. Replicas report to each other how far the archive has come, so normally one of
//! them uploads each entry. They need no agreement, because two uploads of an entry do no harm.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::archive::{Archive, Segment};
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_core::state_machine::command::{Command, Entry};
use kindred_store::codec::decode_entry;
use kindred_wire::shards::ArchiveReport;
use openraft::EntryPayload;
use openraft::storage::RaftLogReader as _;
use tokio::time::{Instant, sleep, timeout};

use super::{ArchiveStore, Stored, encode_segment, timeline_of};
use crate::base::types::LogEntry;
use crate::host::registry::RegistryCache;
use crate::identity::Identity;
use crate::raft::log_store::LogStore;
use crate::replica::Replica;
use crate::state::archive_progress::{ArchiveProgress, ShardProgress};
use crate::transport::client::PeerPool;
use crate::transport::frames::proto::ReplicaReport;

const POLL_INTERVAL: Duration = Duration::from_millis(250);
/// The least time between two uploads of a shard, which bounds the number of files.
const UPLOAD_INTERVAL: Duration = Duration::from_secs(1);
/// Any replica uploads a change that has waited this long. It covers an upload and the report of it.
const TAKEOVER_AFTER: Duration = Duration::from_secs(5);
/// An upload counts as failed after this time. It is still awaited, because it may be holding a thread.
const OVERDUE_AFTER: Duration = Duration::from_secs(10);
/// Ticks alone are uploaded this rarely, so that an idle cluster writes few files.
const IDLE_INTERVAL: Duration = Duration::from_secs(60);
/// A segment's list has a 16-bit length.
const SEGMENT_ENTRIES_MAX: u64 = 1 << 14;
/// Later changes count as old as the last one that is remembered.
const CHANGES_MAX: usize = 64;
const PROBLEM_CHARS_MAX: usize = 1_000;

pub(crate) struct Uploader {
    /// `None` on a node that must not write to the location.
    pub(crate) store: Option<Arc<dyn ArchiveStore>>,
    pub(crate) env: Env,
    pub(crate) identity: Arc<Identity>,
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) registry: Arc<RegistryCache>,
    pub(crate) progress: Arc<ArchiveProgress>,
}

/// What one replica's task remembers about one location.
struct Cursor {
    archive: Archive,
    /// The first entry that the location may lack.
    next: u64,
    /// The last entry that was searched for changes.
    scanned: u64,
    /// For each poll that found changes which the archive still lacks: the index of the last one, and the time.
    changes: VecDeque<(u64, Instant)>,
    attempted_at: Option<Instant>,
    /// When the archive last had every applied entry, or gained some.
    advanced_at: Instant,
    upload: Option<Upload>,
}

/// An upload that has begun.
struct Upload {
    segment: Segment,
    /// Whether later entries did not fit into the segment.
    has_backlog: bool,
    /// Whether the other replicas have had their turn, so that a failure leaves the entries unarchived.
    is_last_resort: bool,
    overdue_at: Instant,
    done: Stored<()>,
}

impl Cursor {
    fn new(archive: Archive) -> Self {
        let changes = VecDeque::new();
        Self { archive, next: 0, scanned: 0, changes, attempted_at: None, advanced_at: Instant::now(), upload: None }
    }

    /// Returns since when a change among the entries `first..=applied` has waited.
    async fn waiting_since(&mut self, log: &mut LogStore, first: u64, applied: u64) -> Option<Instant> {
        if let Some(index) = last_change(log, first.max(self.scanned + 1), applied).await {
            let since = match self.changes.len() < CHANGES_MAX {
                true => None,
                false => self.changes.pop_back().map(|(_, since)| since),
            };
            self.changes.push_back((index, since.unwrap_or_else(Instant::now)));
        }
        self.scanned = applied;
        self.changes.retain(|(index, _)| *index >= first);
        self.changes.front().map(|(_, since)| *since)
    }
}

/// Removes a closed replica from the node's progress, where its waiting change would count as lag for ever.
struct Registered<'a>(&'a ArchiveProgress, ShardId);

impl Drop for Registered<'_> {
    fn drop(&mut self) {
        self.0.forget(self.1);
    }
}

impl Uploader {
    /// Runs until aborted.
    pub(crate) async fn run(&self, replica: &Replica, mut log: LogStore) {
        let Some(store) = &self.store else { return };
        let _registered = Registered(&self.progress, replica.shard());
        let mut cursor = None::<Cursor>;
        loop {
            let changed = self.registry.changed();
            let registry = self.registry.latest();
            let Some(archive) = &registry.archive else {
                drop(self.progress.at(0));
                cursor = None;
                changed.await;
                continue;
            };
            if let Some(old) = cursor.take_if(|cursor| cursor.archive.id != archive.id) {
                self.record_move(store.as_ref(), replica, &mut log, old).await;
            }
            let cursor = cursor.get_or_insert_with(|| Cursor::new(archive.clone()));
            cursor.archive.key.0.clone_from(&archive.key.0);
            self.begin(store.as_ref(), archive, replica, &mut log, cursor).await;
            self.wait(archive, cursor).await;
        }
    }

    /// Gives the old location the registry's entry that names the new one, so that a restore from there can refuse.
    async fn record_move(&self, store: &dyn ArchiveStore, replica: &Replica, log: &mut LogStore, old: Cursor) {
        if replica.home().is_none()
            && let Some((_, done)) = self.upload(store, &old.archive, replica, log, old.next).await
        {
            // The old location may be gone.
            _ = timeout(UPLOAD_INTERVAL, done).await;
        }
    }

    /// Begins to upload a segment of the applied entries from `first` on.
    async fn upload(
        &self,
        store: &dyn ArchiveStore,
        archive: &Archive,
        replica: &Replica,
        log: &mut LogStore,
        first: u64,
    ) -> Option<(Segment, Stored<()>)> {
        let end = replica.state.applied_index().saturating_add(1).min(first + SEGMENT_ENTRIES_MAX).max(first);
        let entries = log.limited_get_log_entries(first, end).await.ok()?;
        let (first, last) = (entries.first()?.log_id.index, entries.last()?.log_id.index);
        let segment = Segment { shard: replica.shard(), first, last, wall_ms: self.env.clock.wall_ms() };
        Some((segment, store.upload(archive, timeline_of(&self.identity)?, segment, encode_segment(&entries))))
    }

    /// Notes what the archive lacks, and begins an upload if one is due and none is running.
    async fn begin(
        &self,
        store: &dyn ArchiveStore,
        archive: &Archive,
        replica: &Replica,
        log: &mut LogStore,
        cursor: &mut Cursor,
    ) -> Option<()> {
        let shard = replica.shard();
        let applied = replica.state.applied_index();
        let archived = self.archived(archive, shard);
        // Entries that no replica has are lost to the archive. The check of its continuity then saves a backup.
        let first = archived.saturating_add(1).max(log.first_index());
        cursor.next = first;
        let waiting_since = cursor.waiting_since(log, first, applied).await;
        if first > applied || self.progress.archived(shard) < Some(archived) {
            cursor.advanced_at = Instant::now();
        }
        self.progress.at(archive.id).shards.insert(shard, ShardProgress { archived, waiting_since });

        let idle = cursor.advanced_at.elapsed().checked_sub(IDLE_INTERVAL);
        let waited = waiting_since.map(|since| since.elapsed()).or(idle)?;
        let is_paced = cursor.upload.is_some() || cursor.attempted_at.is_some_and(|at| at.elapsed() < UPLOAD_INTERVAL);
        let is_last_resort = waited >= TAKEOVER_AFTER;
        if is_paced || !(is_last_resort || replica.is_leader() || self.is_responsible(replica)) {
            return None;
        }
        // A replica that began with a snapshot would leave a gap, so it waits for another one to take over. The peers'
        // reports may be older than the snapshot, so they decide only once the peers have had their turn.
        if first > archived + 1 && (!is_last_resort || self.can_peer_upload(shard, archived + 1)) {
            return None;
        }
        mutant! { if crate::mutants::archives_only_on_leaders(replica.is_leader()) { return None } }
        let (segment, done) = self.upload(store, archive, replica, log, first).await?;
        let overdue_at = Instant::now() + OVERDUE_AFTER;
        cursor.upload = Some(Upload { segment, has_backlog: segment.last < applied, is_last_resort, overdue_at, done });
        cursor.attempted_at = Some(Instant::now());
        Some(())
    }

    /// Waits for the upload, but no longer than until the next poll, so that a location that hangs shows as lag.
    async fn wait(&self, archive: &Archive, cursor: &mut Cursor) {
        let Some(mut upload) = cursor.upload.take() else { return sleep(POLL_INTERVAL).await };
        let Ok(result) = timeout(POLL_INTERVAL, &mut upload.done).await else {
            if Instant::now() >= upload.overdue_at {
                upload.overdue_at += OVERDUE_AFTER;
                upload.is_last_resort = true;
                let problem = format!("{} does not answer; check its server and the network", archive.location);
                self.record(archive, &upload, Err(problem));
            }
            cursor.upload = Some(upload);
            return;
        };
        mutant!(let result = crate::mutants::ignore_failed_upload(result));
        if self.record(archive, &upload, result).is_some() {
            cursor.advanced_at = Instant::now();
            cursor.attempted_at = cursor.attempted_at.filter(|_| !upload.has_backlog);
        }
    }

    /// Returns `None` if the upload has failed, or the archive has moved meanwhile.
    fn record(&self, archive: &Archive, upload: &Upload, result: Result<(), String>) -> Option<()> {
        self.registry.latest().archive.as_ref().filter(|current| current.id == archive.id)?;
        let result = result.map_err(|problem| problem.chars().take(PROBLEM_CHARS_MAX).collect::<String>());
        let mut progress = self.progress.at(archive.id);
        let had_failed = progress.upload.replace(result.clone()).is_some_and(|previous| previous.is_err());
        if let Err(problem) = result {
            metrics::counter!(crate::metrics::ARCHIVE_FAILURES).increment(upload.is_last_resort.into());
            if !had_failed {
                tracing::warn!(problem, "cannot archive the log; unless another node can, a restore loses changes");
            }
            return None;
        }
        if had_failed {
            tracing::info!("archiving the log again");
        }
        let archived = &mut progress.shards.entry(upload.segment.shard).or_default().archived;
        *archived = upload.segment.last.max(*archived);
        Some(())
    }

    /// The last index that this node or a peer knows to be archived, or else that of the newest backup.
    fn archived(&self, archive: &Archive, shard: ShardId) -> u64 {
        let own = self.progress.at(archive.id).shards.get(&shard).map(|progress| progress.archived);
        let peers = self.peers.all();
        let current = peers.iter().filter(|peer| peer.with_report(|it| it.info.archive.id) == Some(archive.id));
        let reported = current.filter_map(|peer| peer.replica_report(shard)).map(|report| report.archived_index);
        let known = reported.chain(own).max().filter(|index| *index > 0);
        known.or(archive.backup.get(&shard).copied()).unwrap_or_default()
    }

    /// Whether this node is the first that has not failed to reach the location, of the leader and then the members by
    /// name. If all have failed, the leader is.
    pub(crate) fn is_responsible(&self, replica: &Replica) -> bool {
        let Some(leader) = replica.leader() else { return false };
        let members: Vec<_> = replica.members().into_iter().map(|member| member.node).collect();
        let may_reach = |name: &&String| self.peers.info_of(name).is_some_and(|info| may_reach(&info.archive));
        *std::iter::once(&leader).chain(&members).find(may_reach).unwrap_or(&leader) == self.identity.name
    }

    fn can_peer_upload(&self, shard: ShardId, index: u64) -> bool {
        self.peers.all().iter().any(|peer| {
            let has_entry = |report: ReplicaReport| (report.first_index..=report.durable_index).contains(&index);
            peer.replica_report(shard).is_some_and(has_entry)
                && peer.with_report(|report| may_reach(&report.info.archive)) == Some(true)
        })
    }
}

/// Whether the node has not failed to reach the location.
fn may_reach(report: &ArchiveReport) -> bool {
    report.is_working || report.problem.is_empty()
}

/// The last of the entries `first..=last` that has a command other than a tick. Under load it decodes one entry.
async fn last_change(log: &mut LogStore, first: u64, last: u64) -> Option<u64> {
    for index in (first..=last).rev() {
        let entries = log.limited_get_log_entries(index, index + 1).await.ok()?;
        if is_change(entries.first()?) {
            return Some(index);
        }
    }
    None
}

fn is_change(entry: &LogEntry) -> bool {
    let EntryPayload::Normal(data) = &entry.payload else { return false };
    let is_tick = |entry: Entry| entry.commands.iter().all(|invocation| matches!(invocation.command, Command::Tick));
    !decode_entry(&data.0).is_ok_and(is_tick)
}
