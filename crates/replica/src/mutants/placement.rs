//! Mistakes in placing replicas and in routing to them.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_core::cluster::assignment::AssignmentChanges;
use kindred_core::cluster::registry::Registry;
use kindred_core::id::ShardId;
use kindred_core::mutants;
use kindred_core::state_machine::query::Answer;
use parking_lot::Mutex;

use crate::host::running::RunningReplicas;
use crate::routing::routes::Route;

/// Keeps the first route with a leader to each shard that is stored elsewhere.
pub(crate) fn keep_stale_routes(
    running: &RunningReplicas,
    old: &BTreeMap<ShardId, Arc<Route>>,
    mut new: BTreeMap<ShardId, Arc<Route>>,
) -> BTreeMap<ShardId, Arc<Route>> {
    if mutants::is("stale-route") {
        let kept = old.iter().filter(|(shard, route)| route.leader.is_some() && running.get(**shard).is_none());
        new.extend(kept.map(|(shard, route)| (*shard, route.clone())));
    }
    new
}

/// Gives up after the first node that a route names.
pub(crate) fn follows_no_redirect() -> bool {
    mutants::is("stale-route")
}

/// Deletes a replica that may still be a member.
pub(crate) fn drops_replica_early() -> bool {
    mutants::is("replica-dropped-early")
}

/// The node from which each shard's revocations were last read.
#[derive(Default)]
pub(crate) struct FeedSources(Mutex<BTreeMap<ShardId, String>>);

impl FeedSources {
    /// Continues a revocation feed at the latest entry of its new source.
    pub(crate) fn skip_at_new_source(&self, shard: ShardId, source: &str, mut answer: Answer) -> Answer {
        if let Answer::Revoked { last, entries, .. } = &mut answer
            && mutants::is("feed-skips-at-new-source")
            && self.0.lock().insert(shard, source.to_owned()).is_some_and(|before| before != source)
        {
            (*last, *entries) = (0, Vec::new());
        }
        answer
    }
}

/// Changes an assignment in every eighth round in which the cluster is balanced.
pub(crate) fn replan_when_idle(
    changes: AssignmentChanges,
    registry: &Registry,
    idle_rounds: &mut u32,
) -> AssignmentChanges {
    if !changes.is_empty() || !mutants::is("idle-balancer-replans") {
        return changes;
    }
    *idle_rounds += 1;
    let mut first = registry.assignments.clone().pop_first().filter(|_| idle_rounds.is_multiple_of(8));
    first.iter_mut().for_each(|(_, assignment)| assignment.leader = None);
    first.into_iter().map(|(shard, assignment)| (shard, Some(assignment))).collect()
}

pub(crate) fn region_unannounced() -> bool {
    mutants::is("region-unannounced")
}
