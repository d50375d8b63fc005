//! Fences data directories of old incarnations. [`crate::disaster_recovery`] starts a new incarnation from one data
//! directory. The others may still form a quorum of the old cluster and must never serve alongside the new one.
//!
//! A node that learns of a later incarnation from a hello stops serving permanently, across restarts. If its data
//! directory has never held data, it joins the later incarnation instead.
//!
//! **Invariant:** nodes of different incarnations exchange only hellos.

use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_store::engine::{Batch, Column, Engine};
use kindred_store::keys::{self, MetaKey};
use kindred_store::log_writer::LogWriter;
use tokio::sync::watch;

use crate::error::Error;
use crate::identity::Identity;
use crate::identity::incarnation::{Incarnation, Incarnations};
use crate::lifecycle::{Lifecycle, records};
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
            match fence_or_rejoin(self.engine.as_ref(), &self.log_writer, &self.identity, latest).await {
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
}

/// Persists the fence. Returns true if the node never held data and has moved to `latest` instead.
async fn fence_or_rejoin(
    engine: &dyn Engine,
    writer: &LogWriter,
    identity: &Identity,
    latest: Incarnation,
) -> Result<bool, Error> {
    // The shard map may be too old to list every stored shard.
    let shards = stored_shards(engine)?;
    let non_empty = shards.iter().map(|shard| has_data(engine, *shard)).collect::<Result<Vec<_>, _>>()?;
    if non_empty.contains(&true) {
        identity.save_incarnations(writer, Batch::new(), None).await?;
        return Ok(false);
    }
    // Peers may have seen the replica ids, and may have begun to send snapshots.
    let batch: Batch = shards.into_iter().flat_map(records::deletion).collect();
    identity.save_incarnations(writer, batch, Some(latest)).await?;
    Ok(true)
}

/// Whether the shard's replica has any log entry or applied state.
fn has_data(engine: &dyn Engine, shard: ShardId) -> Result<bool, Error> {
    let applied =
        read_meta::<AppliedMeta>(engine, shard, MetaKey::Applied)?.is_some_and(|stored| stored.applied.is_some());
    Ok(applied || engine.last(Column::Log, &keys::log(shard, 0), &keys::log_end(shard))?.is_some())
}

#[cfg(test)]
mod tests {
    use kindred_core::env::{Clock, Entropy, Env};
    use kindred_store::engine::Write;
    use kindred_store::simulated::SimEngine;

    use super::*;
    use crate::state::FIRST_GENERATION;
    use crate::state::meta::put_meta;

    /// A shard that no initial map lists.
    const SPLIT: ShardId = ShardId(10_000);

    struct FixedEnv;

    impl Clock for FixedEnv {
        fn monotonic_ms(&self) -> u64 {
            1
        }
        fn wall_ms(&self) -> u64 {
            1
        }
    }

    impl Entropy for FixedEnv {
        fn fill(&self, bytes: &mut [u8]) {
            bytes.fill(7);
        }
    }

    /// Tells a node whose only replica has this record of incarnation 1. Returns the node's incarnation afterwards, and
    /// whether any record of the replica remains.
    async fn after_recovery(column: Column, key: Vec<u8>) -> (u64, bool) {
        let engine: Arc<dyn Engine> = SimEngine::new();
        let writer = LogWriter::run_task(engine.clone());
        let env = Env { clock: Arc::new(FixedEnv), entropy: Arc::new(FixedEnv) };
        let identity = Identity::load(engine.as_ref(), &writer, "a", &env).await.unwrap();
        let batch = vec![put_meta(SPLIT, MetaKey::Replica, &7_u64), Write::Put(column, key, "record".into())];
        writer.write(batch).await.unwrap();
        fence_or_rejoin(engine.as_ref(), &writer, &identity, Incarnation { number: 1, tag: 3 }).await.unwrap();
        (identity.incarnations().own.number, records::has_any(engine.as_ref(), SPLIT).unwrap())
    }

    #[tokio::test]
    async fn data_of_a_shard_that_the_map_lacks_fences_the_node() {
        assert_eq!(after_recovery(Column::Log, keys::log(SPLIT, 1)).await, (0, true));
    }

    #[tokio::test]
    async fn rejoin_deletes_a_partly_received_snapshot() {
        let (staged, _) = keys::state_range(SPLIT, FIRST_GENERATION + 1);
        assert_eq!(after_recovery(Column::State, staged).await, (1, false));
    }
}
