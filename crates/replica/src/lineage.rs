//! Which incarnation of its cluster a directory belongs to. A recovery ([`crate::recovery`]) begins a new one with what one directory
//! has, and leaves all others behind: they may still make up a majority of what was, and must never serve beside it.
//!
//! ```text
//!   hello ─► a later incarnation of our cluster? ─► nothing serves here any more, after a restart neither
//!                                                  └► this directory has never held anything: it goes on in the later one
//! ```
//!
//! **Invariant:** nodes of two incarnations tell each other who they are, and nothing else.

use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use kindred_core::id::ShardId;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys::{self, MetaKey};
use kindred_wire::shards::Shards as _;

use crate::codec::{Compact, Malformed};
use crate::error::Error;
use crate::host::Replicas;
use crate::log_store::read_meta;
use crate::state::Applied;

/// An incarnation of a cluster.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Incarnation {
    /// How many recoveries there were.
    pub number: u64,
    /// Random: two recoveries of the same loss make two clusters, and neither must take the other for itself.
    pub tag: u64,
}

/// Where a directory stands.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lineage {
    /// What it belongs to.
    pub own: Incarnation,
    /// The latest one that was heard of.
    pub latest: Incarnation,
}

impl Lineage {
    /// A directory of this incarnation, which knows of no later one.
    pub(crate) fn of(own: Incarnation) -> Self {
        Self { own, latest: own }
    }

    /// True if the cluster was recovered without this directory.
    pub fn is_over(&self) -> bool {
        self.latest.number > self.own.number
    }
}

/// number (8) ‖ tag (8), of each; nothing at all before the first recovery, as it was before there were any. Always the last field.
impl Compact for Lineage {
    fn put(&self, out: &mut BytesMut) {
        if *self != Self::default() {
            for Incarnation { number, tag } in [self.own, self.latest] {
                number.put(out);
                tag.put(out);
            }
        }
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        if input.is_empty() {
            return Ok(Self::default());
        }
        let mut next =
            || -> Result<_, Malformed> { Ok(Incarnation { number: u64::take(input)?, tag: u64::take(input)? }) };
        Ok(Self { own: next()?, latest: next()? })
    }
}

/// Waits for news of a later incarnation, and sees to it that nothing of this one serves from then on.
pub(crate) async fn guard(replicas: Arc<Replicas>) {
    let mut lineage = replicas.identity().watch_lineage();
    loop {
        let Ok(Lineage { own, latest }) = lineage.wait_for(Lineage::is_over).await.map(|lineage| *lineage) else {
            return;
        };
        // First of all: what it says from here on might contradict what others have decided since.
        replicas.close_all().await;
        match leave(&replicas, latest).await {
            Ok(true) => {
                tracing::info!(from = own.number, to = latest.number, "the cluster was recovered; going on in it")
            }
            Ok(false) => {
                tracing::error!(
                    own = own.number,
                    latest = latest.number,
                    "this cluster was recovered without this directory, which is of no use to it any more; once nothing in it is \
                     missed, remove it, and this node joins as a new one (docs/recovery.md)"
                );
                break;
            }
            Err(error) => {
                tracing::error!(%error, "that the cluster was recovered could not be written down");
                break;
            }
        }
    }
    replicas.left_behind.send_replace(true);
}

/// Writes down that it is over. True if nothing was ever here, so that this node may go on in the later incarnation.
async fn leave(replicas: &Replicas, latest: Incarnation) -> Result<bool, Error> {
    let shards: Vec<_> = replicas.map().hosted().into_iter().map(|(shard, _)| shard).collect();
    let engine = replicas.engine();
    let held = shards.iter().map(|shard| holds_anything(engine.as_ref(), *shard)).collect::<Result<Vec<_>, _>>()?;
    if held.contains(&true) {
        replicas.identity().go_on(&replicas.log_writer, Batch::new(), None).await?;
        return Ok(false);
    }
    // Replica ids go as well: they may have been told to somebody.
    let ids =
        shards.iter().flat_map(|shard| MetaKey::ALL.map(|key| Write::Delete(Column::Meta, keys::meta(*shard, key))));
    replicas.identity().go_on(&replicas.log_writer, ids.collect(), Some(latest)).await?;
    Ok(true)
}

/// True if the replica of this shard has ever had an entry, or a state.
fn holds_anything(engine: &dyn Engine, shard: ShardId) -> Result<bool, Error> {
    let applied = read_meta::<Applied>(engine, shard, MetaKey::Applied)?.is_some_and(|stored| stored.applied.is_some());
    Ok(applied || engine.last(Column::Log, &keys::log(shard, 0), &keys::log_end(shard))?.is_some())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn before_the_first_recovery_nothing_is_written() {
        assert_eq!(Lineage::default().encode(), Bytes::new());
        let first = Incarnation { number: 1, tag: 9 };
        for lineage in [Lineage::default(), Lineage::of(first), Lineage { latest: first, ..Lineage::default() }] {
            assert_eq!(Lineage::decode(lineage.encode()), Ok(lineage));
        }
        assert!(Lineage::decode(Bytes::from_static(&[0; 31])).is_err());
    }

    #[test]
    fn only_a_later_incarnation_ends_one() {
        let [one, other, later] = [(1, 5), (1, 6), (2, 1)].map(|(number, tag)| Incarnation { number, tag });
        assert!(!Lineage::of(one).is_over() && !Lineage { own: one, latest: other }.is_over());
        assert!(Lineage { own: one, latest: later }.is_over());
    }
}
