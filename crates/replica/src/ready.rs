//! Readiness and startup checks.

use kindred_wire::shards::Shards as _;

use crate::host::Replicas;

/// Shard counts for metrics.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Census {
    pub hosted: usize,
    pub led: usize,
    pub unready: usize,
}

impl Replicas {
    /// Empty if the node is ready. A shard is ready when the local replica is a committed member and has recent contact
    /// with a leader that has a quorum.
    pub fn unready(&self) -> Vec<String> {
        let mut why = self.unstarted();
        why.extend(self.identity().refusal());
        if why.is_empty() {
            let name = &self.identity().name;
            let is_leaving = !self.registry().may_have_replicas(name);
            why.extend(self.map().shards().into_iter().filter_map(|(shard, _)| {
                let trouble = match self.replica(shard) {
                    None => "no replica is running on this node",
                    Some(replica) if replica.leader().is_none() => "no leader is known",
                    Some(replica) if !replica.is_in_touch() => "no recent contact with a leader that has a quorum",
                    Some(_) if is_leaving => "this node is being decommissioned",
                    Some(replica) if !crate::members::has_place(&replica, replica.id, name) => {
                        "this node is not a committed member yet"
                    }
                    Some(replica) if !replica.has_keys() => "this node lacks the region's keys",
                    Some(_) => return None,
                };
                Some(format!("shard {shard}: {trouble}"))
            }));
        }
        why
    }

    /// Empty once the node belongs to a cluster and runs a replica of every shard.
    pub fn unstarted(&self) -> Vec<String> {
        if self.cluster().is_none() {
            return vec![format!("this node belongs to no cluster yet: {}", self.lacks_cluster())];
        }
        if self.identity().lineage().is_over() {
            return vec!["the cluster was recovered without this data directory".to_owned()];
        }
        let missing = self.map().shards().into_iter().filter(|(shard, _)| self.replica(*shard).is_none());
        missing.map(|(shard, _)| format!("shard {shard}: no replica is running on this node")).collect()
    }

    pub fn ready(&self) -> bool {
        self.unready().is_empty()
    }

    pub fn census(&self) -> Census {
        let all = self.all();
        Census {
            hosted: all.len(),
            led: all.iter().filter(|replica| replica.leads()).count(),
            unready: self.unready().len(),
        }
    }
}
