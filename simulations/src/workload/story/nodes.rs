//! Steps that add, drain, remove and recover nodes.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_core::limits::VOTERS_DEFAULT;
use kindred_recorder::driver::{Actor, Reply, Route};
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, ShardStanding, Survival};
use tokio::time::{Instant, sleep};

use super::{Story, came};
use crate::workload::stage::Order;
use crate::workload::steps::{Step, Verb};

/// Used if the step sets no timeout. Simulated time.
const WITHIN: Duration = Duration::from_secs(180);
const LOOK_EVERY: Duration = Duration::from_secs(1);

impl Story<'_> {
    pub(super) async fn node(&self, step: &Step) -> String {
        let stage = &self.people.stage;
        let state = match step.verb {
            Verb::Start => {
                stage.order(Order::Enter(step.at)).await;
                return "ok".into();
            }
            Verb::Recover => {
                stage.order(Order::Recover(step.at)).await;
                return "ok".into();
            }
            Verb::Settle => {
                let nodes = stage.serving().len();
                return self.until(step, |topology| is_settled(topology, nodes)).await;
            }
            Verb::Retire => {
                let left = self.until(step, |topology| self.has_left(topology, step.at)).await;
                if left == "ok" {
                    stage.order(Order::Retire(step.at)).await;
                }
                return left;
            }
            Verb::VoteAtHome => {
                let (who, region) = (operator(), step.home.as_deref().unwrap_or_default());
                let told = self.people.retry(&who, Route::read(step.through), async |ask| {
                    ask.client.set_region_policy(region, Survival::Zone, VOTERS_DEFAULT.into()).await
                });
                return came(told.await, |_| "ok".into());
            }
            Verb::Drain => NodeState::Draining,
            Verb::Decommission => NodeState::Leaving,
            _ => NodeState::Active,
        };
        let (who, name) = (operator(), self.name(step.at));
        let told = self
            .people
            .retry(&who, Route::read(step.through), async |ask| ask.client.set_node_state(name, state).await);
        came(told.await, |_| "ok".into())
    }

    fn name(&self, node: usize) -> &str {
        self.nodes.get(node).map_or("", String::as_str)
    }

    fn has_left(&self, topology: &GetTopologyReply, node: usize) -> bool {
        topology.nodes.iter().any(|known| known.name == self.name(node) && known.state() == NodeState::Gone)
    }

    /// Polls the topology. Returns `ok` once the condition holds, or `NOT_YET` on timeout.
    async fn until(&self, step: &Step, is_so: impl Fn(&GetTopologyReply) -> bool) -> String {
        let within = if step.for_ms > 0 { Duration::from_millis(step.for_ms) } else { WITHIN };
        let (who, deadline) = (operator(), Instant::now() + within);
        while Instant::now() < deadline {
            let told = self.people.retry(&who, Route::read(step.through), async |ask| ask.client.topology().await);
            if let Reply::Ok(topology) = told.await {
                if is_so(&topology) {
                    return "ok".into();
                }
                let waits = topology.shards.iter().filter(|shard| !shard.waits.is_empty());
                let waits: Vec<_> = waits.map(|shard| format!("{}: {}", shard.shard, shard.waits)).collect();
                crate::trace::line(format_args!("waiting for {:?}: {}", step.verb, waits.join("; ")));
            }
            sleep(LOOK_EVERY).await;
        }
        "NOT_YET".into()
    }
}

fn operator() -> Actor {
    Actor::new("operator of nodes")
}

/// Whether every shard has a leader, a reachable replica on every node, and the voters that the placement wants.
pub fn is_settled(topology: &GetTopologyReply, nodes: usize) -> bool {
    let is_there = |shard: &ShardStanding| {
        let wanted: BTreeSet<_> = shard.wanted.iter().collect();
        let votes: BTreeSet<_> = shard.members.iter().filter(|m| m.votes).map(|m| &m.node).collect();
        let all: BTreeSet<_> = shard.members.iter().filter(|m| m.is_heard).map(|m| &m.node).collect();
        let is_told = !shard.leader.is_empty() && shard.version == topology.version && shard.waits.is_empty();
        is_told && votes == wanted && all.len() == nodes && shard.members.len() == nodes
    };
    let is_registered = topology.nodes.iter().filter(|node| node.state() != NodeState::Gone).count() == nodes;
    is_registered && topology.shards.iter().all(is_there)
}
