//! The Raft state machine: decodes entries, applies them with `kindred_core` and commits the changes.

use std::io;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;

use futures::{Stream, StreamExt as _};
use kindred_core::mutant;
use kindred_core::outcome::Aggregate;
use kindred_core::state_machine::apply::{ApplyResult, apply};
use kindred_store::codec::decode_entry;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{EntryPayload, OptionalSend};

use crate::base::types::{LogEntry, LogId, Replies, SnapshotMeta, StoredMembership, Types};
use crate::error::{Error, to_io_error};
use crate::failpoints::APPLIED;
use crate::raft::log_store::LogStore;
use crate::state::snapshot_data::{Snapshot, SnapshotData};
use crate::state::{EntryChanges, State, StateSnapshot};

/// Applying an entry of this size takes about as long as a sync.
const LARGE_ENTRY_BYTES: usize = 4 * 1024;

pub type Raft = openraft::Raft<Types, StateMachine>;

/// Adapts a replica's [`State`] to openraft's state machine trait. Clones share the same state.
#[derive(Clone)]
pub struct StateMachine {
    state: Arc<State>,
    log: LogStore,
}

impl StateMachine {
    pub fn new(state: Arc<State>, log: LogStore) -> Self {
        Self { state, log }
    }

    /// `is_proposer` is true if this replica proposed the entry and still waits for its replies.
    fn apply_one(&self, entry: LogEntry, is_proposer: bool) -> Result<Replies, Error> {
        let log_id = entry.log_id;
        let mut change = EntryChanges {
            log_id,
            changes: Vec::new(),
            membership: None,
            time_ms: None,
            touched: Vec::new(),
            effects: false,
        };
        let mut replies = Replies::default();
        let mut events = Vec::new();
        match entry.payload {
            // Every term begins with a blank entry.
            EntryPayload::Blank => change.touched.push(Aggregate::Leader),
            EntryPayload::Membership(membership) => {
                change.membership = Some(StoredMembership::new(Some(log_id), membership));
            }
            EntryPayload::Normal(data) => {
                let applied = self.apply_commands(&data.0, log_id.index)?;
                replies = Replies { replies: applied.replies, time_ms: applied.time_ms };
                change.changes = applied.changes;
                change.time_ms = Some(applied.time_ms);
                change.touched = applied.touched;
                change.effects = applied.effects;
                events = applied.events;
            }
        }
        self.state.commit(change)?;
        if let Some(observer) = self.state.context.observer.get().filter(|_| !events.is_empty()) {
            observer.applied(self.state.shard, &events, is_proposer);
        }
        Ok(replies)
    }

    /// Computes an entry's changes and replies. Catches panics, so that a broken invariant stops only this replica.
    fn apply_commands(&self, data: &bytes::Bytes, log_index: u64) -> Result<ApplyResult, Error> {
        let entry = decode_entry(data)?;
        mutant!(let entry = crate::mutants::restamp(&self.state, entry));
        let applied = self
            .state
            .read(|view, _| catch_unwind(AssertUnwindSafe(|| apply(view, &entry, log_index, self.state.region))));
        match applied {
            Ok(applied) => applied.map_err(Error::from),
            Err(_) => {
                tracing::error!(
                    shard = self.state.shard.0,
                    log_index,
                    "an invariant was broken; stopping this replica"
                );
                Err(Error::Raft(format!("an invariant was broken at log index {log_index}")))
            }
        }
    }

    /// A follower learns of a commit with the next append. Applying at once would occupy its thread while the leader
    /// waits for the acknowledgement of that append, so it lets the sync finish and the response leave first.
    async fn let_acknowledgement_pass(&self) {
        self.state.wait_for_log_writes().await;
        tokio::task::yield_now().await;
    }

    fn record_error(&self, error: Error) -> io::Error {
        self.state.health().record_error(&error);
        to_io_error(error)
    }

    fn take_snapshot(&self) -> Result<Snapshot, Error> {
        let StateSnapshot { read, applied, membership, generation } = self.state.freeze()?;
        let snapshot =
            SnapshotData::Frozen { read, shard: self.state.shard, generation, health: self.state.health().clone() };
        Ok(Snapshot { meta: SnapshotMeta { last_log_id: applied, last_membership: membership }, snapshot })
    }
}

fn is_large(entry: &LogEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(data) if data.0.len() >= LARGE_ENTRY_BYTES)
}

impl RaftStateMachine<Types> for StateMachine {
    type SnapshotData = SnapshotData;
    type SnapshotBuilder = Self;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembership)> {
        Ok(self.state.read(|_, live| (live.applied, live.membership.clone())))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + OptionalSend,
    {
        while let Some(item) = entries.next().await {
            let (entry, responder) = item?;
            // A follower with a backlog must not wait, or a slow disk would limit it to one entry per sync.
            if responder.is_none() && is_large(&entry) && self.log.last_index() == entry.log_id.index + 1 {
                self.let_acknowledgement_pass().await;
            }
            let linked_accounts = self.state.failpoints().linked_accounts_in(&entry);
            let index = entry.log_id.index;
            let replies = self.apply_one(entry, responder.is_some()).map_err(|error| self.record_error(error))?;
            self.state.failpoints().reach(APPLIED, &linked_accounts, index).await;
            if let Some(responder) = responder {
                responder.send(replies);
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, snapshot: SnapshotData) -> io::Result<()> {
        let generation = match snapshot {
            SnapshotData::Staged { generation } => generation,
            SnapshotData::Frozen { .. } => snapshot.copy_into(&self.state).map_err(|error| self.record_error(error))?,
        };
        let installed = self.state.install(generation, meta.last_log_id, meta.last_membership.clone()).await;
        installed.map_err(|error| self.record_error(error))?;
        tracing::info!(shard = self.state.shard.0, index = meta.last_log_id.map(|id| id.index), "snapshot installed");
        metrics::counter!(crate::metrics::SNAPSHOTS_INSTALLED).increment(1);
        Ok(())
    }

    /// Snapshots the current state, which is as cheap as an older snapshot and at least as recent.
    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        let snapshot = self.take_snapshot().map_err(|error| self.record_error(error))?;
        Ok(snapshot.meta.last_log_id.is_some().then_some(snapshot))
    }
}

impl RaftSnapshotBuilder<Types> for StateMachine {
    type SnapshotData = SnapshotData;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        self.take_snapshot().map_err(|error| self.record_error(error))
    }
}
