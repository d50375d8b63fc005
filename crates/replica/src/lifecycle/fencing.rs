//! Fences data directories of old incarnations. [`crate::disaster_recovery`] starts a new incarnation from one data
//! directory. The others may still form a quorum of the old cluster and must never serve alongside the new one.
//!
//! A node that learns of a later incarnation from a hello stops serving permanently, across restarts. If its data
//! directory has never held data, it joins the later incarnation instead.
//!
//! **Invariant:** nodes of different incarnations exchange only hellos.

use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_store::log_writer::LogWriter;
use tokio::sync::watch;

use crate::error::Error;
use crate::identity::Identity;
use crate::identity::incarnation::{Incarnation, Incarnations};
use crate::lifecycle::Lifecycle;
use crate::state::AppliedMeta;
use crate::state::meta::read_meta;
use crate::state::stored::stored_shards;

/// The task that waits for a later incarnation.
pub(crate) struct Fencing {
    pub(crate) engine: Arc<dyn Engine>,
    pub(crate) log_writer: LogWriter,
    pub(crate) identity: Arc<Identity>,
    pub(crate) lifecycle: Arc<Lifecycle>,
    /// Set permanently once the cluster was recovered without this data directory.
    pub(crate) fenced: watch::Sender<bool>,
}

impl Fencing {
    /// Stops all replicas once this node learns that the cluster was recovered without it.
    pub(crate) async fn run(self) {
        let mut incarnations = self.identity.watch_incarnations();
        loop {
            let Ok(Incarnations { own, latest }) =
                incarnations.wait_for(Incarnations::is_fenced).await.map(|both| *both)
            else {
                return;
            };
            // Stop first: any further response could contradict what the new incarnation has committed.
            self.lifecycle.close_all().await;
            match self.fence_or_rejoin(latest).await {
                Ok(true) => {
                    tracing::info!(
                        from = own.number,
                        to = latest.number,
                        "the cluster was recovered; joining the new incarnation"
                    )
                }
                Ok(false) => {
                    tracing::error!(
                        own = own.number,
                        latest = latest.number,
                        "the cluster was recovered without this data directory; once its data is no longer needed, \
                     delete it and the node will join as a new member (docs/how-to/disaster-recovery.md)"
                    );
                    break;
                }
                Err(error) => {
                    tracing::error!(%error, "cannot persist the new incarnation");
                    break;
                }
            }
        }
        self.fenced.send_replace(true);
    }

    /// Persists the fence. Returns true if the node never held data and has moved to `latest` instead.
    async fn fence_or_rejoin(&self, latest: Incarnation) -> Result<bool, Error> {
        let engine = &self.engine;
        // The shard map may be too old to list every stored shard.
        let shards = stored_shards(engine.as_ref())?;
        let non_empty = shards.iter().map(|shard| has_data(engine.as_ref(), *shard)).collect::<Result<Vec<_>, _>>()?;
        if non_empty.contains(&true) {
            self.identity.save_incarnations(&self.log_writer, Batch::new(), None).await?;
            return Ok(false);
        }
        // Delete the replica ids too: peers may have seen them.
        let ids = shards
            .iter()
            .flat_map(|shard| MetaKey::ALL.map(|key| Write::Delete(Column::Meta, keys::meta(*shard, key))));
        self.identity.save_incarnations(&self.log_writer, ids.collect(), Some(latest)).await?;
        Ok(true)
    }
}

/// Whether the shard's replica has any log entry or applied state.
fn has_data(engine: &dyn Engine, shard: ShardId) -> Result<bool, Error> {
    let applied =
        read_meta::<AppliedMeta>(engine, shard, MetaKey::Applied)?.is_some_and(|stored| stored.applied.is_some());
    Ok(applied || engine.last(Column::Log, &keys::log(shard, 0), &keys::log_end(shard))?.is_some())
}
