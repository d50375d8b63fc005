//! Decides which replicas exist on this node: creates, opens, supervises, rebuilds and deletes them.
//!
//! **Invariant:** a replica that has lost its data gets a new id. An empty replica under an old id could form a second
//! quorum.

pub(crate) mod bootstrap;
mod divergence;
mod events;
pub(crate) mod factory;
pub(crate) mod fencing;
mod records;
pub(crate) mod shard_sync;
pub(crate) mod store_rebuild;
pub(crate) mod supervisor;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use kindred_core::disaster_recovery::incarnation;
use kindred_core::env::Env;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use kindred_store::engine::{Batch, Engine};
use kindred_store::keys::MetaKey;
use kindred_store::log_writer::LogWriter;

use crate::base::types::log_id;
use crate::error::Error;
use crate::host::node::LocalNode;
use crate::host::reports::ReplicaReports;
use crate::host::running::{HostedReplica, RunningReplicas};
use crate::identity::{Identity, random_id};
use crate::lifecycle::factory::{ReplicaFactory, ReplicaTasks};
use crate::replica::Replica;
use crate::state::meta::{put_meta, read_meta};
use crate::state::shard_map::SharedShardMap;
use crate::state::stored::{Verdict, single_voter_batch, stored_shards};
use crate::state::{AppliedMeta, FIRST_GENERATION};

/// Opens, closes and deletes local replicas. Its submodules decide when.
pub(crate) struct Lifecycle {
    engine: Arc<dyn Engine>,
    log_writer: LogWriter,
    env: Env,
    identity: Arc<Identity>,
    node: Arc<LocalNode>,
    shard_map: SharedShardMap,
    replica_reports: Arc<ReplicaReports>,
    running: Arc<RunningReplicas>,
    factory: ReplicaFactory,
    tasks: Arc<ReplicaTasks>,
    /// Serializes opening, so that a shard never gets two replica ids on this node.
    open_lock: tokio::sync::Mutex<()>,
    /// Until a replica has been closed, opening need not wait for the log writer, which keeps a node's start fast.
    has_closed_any: AtomicBool,
}

impl Lifecycle {
    pub(crate) fn new(
        node: Arc<LocalNode>,
        running: Arc<RunningReplicas>,
        factory: ReplicaFactory,
        tasks: ReplicaTasks,
    ) -> Self {
        Self {
            engine: factory.engine.clone(),
            log_writer: factory.log_writer.clone(),
            env: factory.env.clone(),
            identity: factory.identity.clone(),
            node,
            shard_map: factory.shard_map.clone(),
            replica_reports: factory.replica_reports.clone(),
            running,
            factory,
            tasks: Arc::new(tasks),
            open_lock: tokio::sync::Mutex::default(),
            has_closed_any: AtomicBool::new(false),
        }
    }

    /// Opens stored replicas in shard order. Each may hold a newer shard map that lists more of them.
    pub(crate) async fn open_all_stored(&self) -> Result<(), Error> {
        if let Err(error) = self.delete_orphaned_records().await {
            tracing::warn!(%error, "cannot delete records that belong to no replica; will retry at the next start");
        }
        let mut opened = None;
        while let Some((shard, _)) =
            self.shard_map.latest().hosted().into_iter().find(|(shard, _)| Some(*shard) > opened)
        {
            opened = Some(shard);
            self.open_if_stored(shard).await?;
        }
        Ok(())
    }

    async fn delete_orphaned_records(&self) -> Result<(), Error> {
        let _guard = self.open_lock.lock().await;
        for shard in records::orphaned_shards(self.engine.as_ref())? {
            self.log_writer.write(records::deletion(shard)).await?;
            tracing::info!(shard = shard.0, "deleted records that belong to no replica");
        }
        Ok(())
    }

    /// Opens the shard's replica if it is only on disk. If that fails, the supervisor retries it.
    pub(crate) async fn open_if_stored(&self, shard: ShardId) -> Result<(), Error> {
        if !self.running.is_running_or_failed(shard) && self.stored_id(shard)?.is_some() {
            match self.open(shard).await {
                Ok(_) | Err(Error::Fenced | Error::ShardRemoved) => {}
                Err(error) => self.running.record_error(shard, &error),
            }
        }
        Ok(())
    }

    pub(crate) fn stored_id(&self, shard: ShardId) -> Result<Option<u64>, Error> {
        read_meta(self.engine.as_ref(), shard, MetaKey::Replica)
    }

    /// Returns the local replica of the shard, creating it with a new random id if needed.
    pub(crate) async fn open(&self, shard: ShardId) -> Result<Arc<Replica>, Error> {
        let _guard = self.open_lock.lock().await;
        if let Some(replica) = self.running.get(shard) {
            return Ok(replica);
        }
        // Opening deletes staged snapshots, and a write that a closed replica has queued could still make one live.
        // Closing does not wait for that write, because a slow disk must not delay a fence.
        if self.has_closed_any.load(Ordering::SeqCst) {
            self.log_writer.write(Batch::new()).await?;
        }
        if self.identity.incarnations().is_fenced() {
            return Err(Error::Fenced);
        }
        let Some(cluster) = self.node.id_for_devices() else {
            return Err(Error::Raft("this node has no cluster yet".into()));
        };
        let (_, home) =
            self.shard_map.latest().hosted().into_iter().find(|(id, _)| *id == shard).ok_or(Error::ShardRemoved)?;
        let id = match self.stored_id(shard)? {
            Some(id) => id,
            None => {
                let id = random_id(&self.env);
                mutant!(let id = crate::mutants::reuse_replica_id(id, &self.identity.name, shard));
                // The new replica must not inherit records. A range deletion slows lookups, so write none without need.
                let has_records = records::has_any(self.engine.as_ref(), shard)?;
                let mut batch = if has_records { records::deletion(shard) } else { Batch::new() };
                batch.push(put_meta(shard, MetaKey::Replica, &id));
                self.log_writer.write(batch).await?;
                id
            }
        };
        self.check_verdict(shard, id)?;
        let (replica, log) = self.factory.start(shard, id, home, cluster).await?;
        let tasks = tokio::spawn(self.tasks.clone().run(replica.clone(), log));
        self.running.insert(shard, HostedReplica { replica: replica.clone(), tasks });
        tracing::info!(shard = shard.0, replica = id, "replica started");
        Ok(replica)
    }

    /// Stops a replica. Any of its tasks that still run can no longer write.
    async fn close(&self, shard: ShardId) {
        let Some(replica) = self.running.get(shard) else { return self.replica_reports.remove_replica(shard) };
        // Before the removal, which lets another task open the shard.
        replica.state.retire();
        self.has_closed_any.store(true, Ordering::SeqCst);
        let hosted = self.running.remove(shard);
        self.replica_reports.remove_replica(shard);
        if let Some(hosted) = hosted {
            hosted.tasks.abort();
            hosted.replica.stop().await;
        }
    }

    /// Stops all replicas, including one that is being opened.
    pub(crate) async fn close_all(&self) {
        let _guard = self.open_lock.lock().await;
        for replica in self.running.all() {
            self.close(replica.shard()).await;
        }
    }

    /// Stops all replicas at shutdown.
    pub(crate) async fn shutdown(&self) {
        for (shard, hosted) in &self.running.remove_all() {
            self.replica_reports.remove_replica(*shard);
            hosted.tasks.abort();
            hosted.replica.stop().await;
        }
    }

    /// Deletes a replica's data and id.
    async fn discard(&self, shard: ShardId) -> Result<(), Error> {
        self.close(shard).await;
        // The log writer orders this after everything that the old replica queued.
        self.log_writer.write(records::deletion(shard)).await?;
        Ok(())
    }

    /// Deletes the shard's replica if it still has this id and `is_unwanted`, which is checked while no replica can be
    /// opened. Returns false if the replica stays.
    async fn delete_if(&self, shard: ShardId, id: u64, is_unwanted: impl FnOnce() -> bool) -> Result<bool, Error> {
        let _guard = self.open_lock.lock().await;
        if !is_unwanted() || self.stored_id(shard)? != Some(id) {
            return Ok(false);
        }
        self.discard(shard).await?;
        self.running.clear_fault(shard);
        Ok(true)
    }

    /// Deletes the replica of a shard that no longer exists.
    async fn remove(&self, shard: ShardId) -> Result<(), Error> {
        let _guard = self.open_lock.lock().await;
        self.discard(shard).await?;
        self.running.clear_fault(shard);
        tracing::info!(shard = shard.0, "deleted the replica of a removed shard");
        Ok(())
    }

    async fn stored_shards(&self) -> Result<BTreeSet<ShardId>, Error> {
        let _guard = self.open_lock.lock().await;
        stored_shards(self.engine.as_ref())
    }

    /// If the local replica was chosen to bootstrap the shard and has not done so, makes it the only voter. Its log
    /// starts in the cluster's current incarnation, like those of the other shards.
    async fn bootstrap_shard(&self, shard: ShardId, bootstrap_replica: u64) -> Result<(), Error> {
        {
            let _guard = self.open_lock.lock().await;
            if self.stored_id(shard)? != Some(bootstrap_replica)
                || read_meta::<AppliedMeta>(self.engine.as_ref(), shard, MetaKey::Applied)?.is_some()
            {
                return Ok(());
            }
            self.close(shard).await;
            let first = incarnation::with_incarnation(1, self.identity.incarnations().own.number);
            let member = self.node.member();
            let last = log_id(first, first);
            self.log_writer
                .write(single_voter_batch(shard, bootstrap_replica, member, last, FIRST_GENERATION)?)
                .await?;
        }
        self.open(shard).await.map(drop)
    }

    /// Fails if the replica was found to have diverged before the node restarted.
    fn check_verdict(&self, shard: ShardId, replica: u64) -> Result<(), Error> {
        let verdict = read_meta::<Verdict>(self.engine.as_ref(), shard, MetaKey::Diverged)?;
        verdict.filter(|verdict| verdict.replica == replica).map_or(Ok(()), |found| Err(Error::Diverged(found.cause)))
    }

    async fn store_verdict(&self, shard: ShardId, cause: &str) -> Result<(), Error> {
        let Some(replica) = self.stored_id(shard)? else { return Ok(()) };
        if self.check_verdict(shard, replica).is_ok() {
            let verdict = Verdict { replica, cause: cause.to_owned() };
            self.log_writer.write(vec![put_meta(shard, MetaKey::Diverged, &verdict)]).await?;
        }
        Ok(())
    }
}
