//! A store that is damaged as a whole. Its node gives it up only once every shard has a quorum without it (I66).

use std::collections::BTreeSet;
use std::sync::atomic::Ordering;
use std::time::Duration;

use futures::future::select_ok;
use kindred_core::id::ShardId;
use kindred_replica::RebuildRequest;

use crate::SimError;
use crate::world::World;
use crate::world::node::SimNode;
use crate::world::setup::Setup;

pub(super) const RULE: &str = "store_given_up_early";

const RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Default)]
pub(super) struct Damage {
    /// Whether a peer has confirmed that the store may be replaced.
    is_confirmed: bool,
    /// The nodes that have run since the damage. Only they can have been part of a quorum.
    witnesses: BTreeSet<String>,
}

impl SimNode {
    pub(super) fn is_damaged(&self) -> bool {
        self.damage.lock().is_some()
    }

    /// Runs in place of the node, as in `kindred serve`.
    pub(super) async fn ask_to_rebuild(&self, setup: &Setup) {
        let request = RebuildRequest { net: self.net.clone(), name: self.name.clone(), build: self.build() };
        let ask = async |peer| request.ask(&setup.name(peer), &setup.address(peer)).await;
        loop {
            tokio::time::sleep(RETRY_INTERVAL).await;
            let peers = (0..setup.nodes).filter(|peer| *peer != self.index);
            if select_ok(peers.map(|peer| Box::pin(ask(peer)))).await.is_ok() {
                self.damage.lock().iter_mut().for_each(|damage| damage.is_confirmed = true);
                return;
            }
        }
    }
}

impl World {
    pub(super) fn damage_store(&mut self, node: usize) -> Result<(), SimError> {
        if self.member_nodes().any(|sim_node| sim_node.is_old_release.load(Ordering::Relaxed)) {
            return Err("an earlier release cannot confirm a quorum".into());
        }
        self.crash(node)?;
        *self.node(node)?.damage.lock() = Some(Damage::default());
        self.impaired.insert(node);
        self.start(node)
    }

    /// Runs after each step.
    pub(super) fn replace_damaged_stores(&mut self) -> Result<(), SimError> {
        let damaged: Vec<_> = self.member_nodes().filter(|sim_node| sim_node.is_damaged()).cloned().collect();
        for sim_node in damaged {
            let running = self.member_nodes().filter(|other| other.is_up() && !self.is_paused(other.index));
            let running = Vec::from_iter(running.map(|other| other.name.clone()));
            let confirmed = sim_node.damage.lock().take_if(|damage| {
                damage.witnesses.extend(running);
                damage.is_confirmed
            });
            let Some(Damage { witnesses, .. }) = confirmed else { continue };
            self.judges(RULE, false);
            if let Some((shard, _)) = self.map.shards().into_iter().find(|(id, _)| !self.is_quorum(*id, &witnesses)) {
                self.report(RULE, format!("{} gave up its store while shard {shard} had no quorum", sim_node.name));
            }
            self.wipe(sim_node.index)?;
            self.start(sim_node.index)?;
        }
        Ok(())
    }

    fn is_quorum(&self, shard: ShardId, nodes: &BTreeSet<String>) -> bool {
        self.committed_membership(shard).is_none_or(|stored| {
            let membership = stored.membership();
            let is_present = |id: &&u64| membership.get_node(id).is_some_and(|member| nodes.contains(&member.name));
            membership.get_joint_config().iter().any(|ids| 2 * ids.iter().filter(is_present).count() > ids.len())
        })
    }
}
