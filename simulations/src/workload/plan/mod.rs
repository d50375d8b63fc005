//! The fault plan: a list of timed faults, drawn before the run so that any subset can be replayed.
//!
//! Each event has an index. Removing events changes neither the remaining ones nor any other draw, which makes a
//! failing run shrinkable.

pub mod kinds;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Deserialize;

use crate::faults::{Fault, Injection};

#[derive(Clone, Debug, PartialEq)]
pub struct PlannedFault {
    /// Position in the unfiltered plan.
    pub index: usize,
    /// Simulated ms since the start of the run.
    pub at_ms: u64,
    pub event: Event,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    World(Injection),
    Clients(ClientFault),
}

/// A fault that the clients of one account inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ClientFault {
    pub fault: Fault,
    /// Index of the account.
    pub account: usize,
    /// The fault's size. By kind: concurrent pairings or streams, repetitions, a delay in ms, or a rate multiplier.
    pub amount: u64,
    /// Duration in ms; 0 for one-off faults.
    pub for_ms: u64,
}

impl PlannedFault {
    pub fn fault(&self) -> Fault {
        match &self.event {
            Event::World(injection) => injection.fault(),
            Event::Clients(client_fault) => client_fault.fault,
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum TopologyEvent {
    /// All nodes of a region lose power, for long enough to be demoted from voters.
    RegionLost,
    /// A region is partitioned from the others.
    RegionCut,
    /// A region is partitioned in one direction.
    RegionCutOneWay,
    /// A region gets three nodes and all voters of its shards, and is then partitioned.
    HomeCut,
    /// A node loses its disk, a new node joins, and the first is decommissioned.
    NodeReplaced,
    /// Two nodes join and two leave.
    Scaled,
    /// A node joins, unless the cluster has nine.
    Joined,
    /// A node is decommissioned, unless the cluster has five or fewer.
    Decommissioned,
    /// A node is drained until it has given up its shards, and then undrained.
    Drained,
    /// A node is down for long enough that its replicas are replaced, and returns with its disk.
    Died,
    /// An operator upgrades the nodes that run the old release, and finalizes. Runs beside the other events.
    Upgraded,
    /// A region gets a random replica policy and survival goal.
    PolicyChanged,
    /// An operator chooses the leader of a shard.
    LeaderChosen,
    /// An operator chooses the voters of a shard, and later leaves them to the balancer again.
    VotersChosen,
    /// All nodes are destroyed, except for an up-to-date replica of each shard, from which the cluster is recovered.
    Recovered,
    Split,
    Merged,
    /// A split or merge that is aborted at a random moment.
    Aborted,
    /// A split or merge of the account directory, during which phones race to register new ids.
    DirectoryMoved,
    /// A region is added, and accounts register in it and move there.
    RegionAdded,
    /// A cluster of one node, with one voter per shard, grows to three.
    Grown,
}

impl TopologyEvent {
    /// The name used in scenario files, histories and summaries.
    pub fn name(self) -> &'static str {
        match self {
            Self::RegionLost => "region_lost",
            Self::RegionCut => "region_cut",
            Self::RegionCutOneWay => "region_cut_one_way",
            Self::HomeCut => "home_cut",
            Self::NodeReplaced => "node_replaced",
            Self::Scaled => "scaled",
            Self::Joined => "joined",
            Self::Decommissioned => "decommissioned",
            Self::Drained => "drained",
            Self::Upgraded => "upgraded",
            Self::Died => "died",
            Self::PolicyChanged => "policy_changed",
            Self::LeaderChosen => "leader_chosen",
            Self::VotersChosen => "voters_chosen",
            Self::Recovered => "recovered",
            Self::Split => "split",
            Self::Merged => "merged",
            Self::Aborted => "aborted",
            Self::DirectoryMoved => "directory_moved",
            Self::RegionAdded => "region_added",
            Self::Grown => "grown",
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct PlanBounds {
    pub nodes: usize,
    pub accounts: usize,
    /// Earliest start of a fault, in simulated ms. The cluster bootstraps before it.
    pub from_ms: u64,
    /// No fault starts at or after this time.
    pub until_ms: u64,
}

/// Draws the plan for a seed: a random subset of the fault kinds, each at its own rate.
pub fn draw(seed: u64, bounds: PlanBounds) -> Vec<PlannedFault> {
    let mut rng = StdRng::seed_from_u64(seed ^ 0x5A17_ED00_F1A7);
    let victim = rng.random_range(0..bounds.nodes.max(1));
    let share = rng.random_range(12..50_u32);
    let mut plan = Vec::new();
    for kind in kinds::ALL {
        // Derive an RNG for every kind, used or not, so that adding a kind changes few existing plans.
        let mut kind_rng = StdRng::from_rng(&mut rng);
        if kind_rng.random_range(0..100_u32) >= share {
            continue;
        }
        let window_ms = bounds.until_ms.saturating_sub(bounds.from_ms);
        let mut events = (kind_rng.random_range(kind.per_minute.clone()) * window_ms).div_ceil(60_000);
        if kind.fault == Fault::CrashAtPoint && bounds.nodes > 3 {
            // With partial placement, most nodes never reach a given failpoint.
            events *= bounds.nodes as u64 / 2;
        }
        for _ in 0..events {
            let at_ms = kind_rng.random_range(bounds.from_ms..bounds.until_ms.max(bounds.from_ms + 1));
            let event = kinds::draw_event(kind.fault, victim, bounds, &mut kind_rng);
            plan.extend(event.map(|event| PlannedFault { index: 0, at_ms, event }));
        }
    }
    numbered(plan)
}

/// Sorts the events by time and assigns their indexes.
pub fn numbered(mut plan: Vec<PlannedFault>) -> Vec<PlannedFault> {
    plan.sort_by_key(|event| event.at_ms);
    for (index, event) in plan.iter_mut().enumerate() {
        event.index = index;
    }
    plan
}

/// Selects the events of a plan to inject.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Filter {
    /// If set, the only events to keep: fault names, or `#12` for the event with that index.
    pub only: Option<Vec<String>>,
    /// The events to remove: fault names, or `#12` for the event with that index.
    pub without: Vec<String>,
    /// Removes events that start at or after this time, in simulated ms.
    pub until_ms: Option<u64>,
}

impl Filter {
    pub fn apply(&self, plan: Vec<PlannedFault>) -> Vec<PlannedFault> {
        plan.into_iter().filter(|event| self.allows(event)).collect()
    }

    /// Whether the filter allows this kind. Used for faults that apply from the start of a run.
    pub fn allows_kind(&self, fault: Fault) -> bool {
        let named = |list: &[String]| list.iter().any(|word| word == fault.as_str());
        self.only.as_deref().is_none_or(named) && !named(&self.without)
    }

    fn allows(&self, event: &PlannedFault) -> bool {
        let names = |word: &String| *word == event.fault().as_str() || *word == format!("#{}", event.index);
        self.only.as_ref().is_none_or(|only| only.iter().any(names))
            && !self.without.iter().any(names)
            && self.until_ms.is_none_or(|until| event.at_ms < until)
    }

    /// Returns the entries that are neither a fault name nor an index.
    pub fn unknown(&self) -> Vec<&str> {
        let is_index = |word: &str| word.strip_prefix('#').is_some_and(|number| number.parse::<usize>().is_ok());
        let all = self.only.iter().flatten().chain(&self.without).map(String::as_str);
        all.filter(|word| Fault::from_name(word).is_none() && !is_index(word)).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    const BOUNDS: PlanBounds = PlanBounds { nodes: 3, accounts: 8, from_ms: 6_000, until_ms: 90_000 };

    #[test]
    fn filtering_leaves_other_events_unchanged() {
        let full = draw(7, BOUNDS);
        assert!(full.len() > 5, "{full:?}");
        let filter = Filter { without: vec!["#3".into(), full[0].fault().as_str().into()], ..Filter::default() };
        let filtered = filter.apply(full.clone());
        assert!(!filtered.is_empty() && filtered.iter().all(|event| *event == full[event.index]));
        assert!(filtered.iter().all(|event| event.index != 3 && event.fault() != full[0].fault()));
        let only = Filter { only: Some(vec!["#2".into()]), ..Filter::default() };
        assert_eq!(only.apply(full.clone()), [full[2].clone()]);
        let early = Filter { until_ms: Some(30_000), ..Filter::default() }.apply(full);
        assert!(early.iter().all(|event| event.at_ms < 30_000));
    }

    #[test]
    fn seeds_draw_subsets_that_cover_every_kind() {
        let mut seen = BTreeSet::new();
        for seed in 0..100 {
            let drawn: BTreeSet<_> = draw(seed, BOUNDS).iter().map(PlannedFault::fault).collect();
            assert!(
                drawn.len() < kinds::ALL.len(),
                "a seed that draws every kind masks bugs that need a fault in isolation"
            );
            seen.extend(drawn);
        }
        let missing: Vec<_> = Fault::ALL.iter().filter(|fault| !seen.contains(fault)).collect();
        // `UnsyncedLost` is counted as part of a power loss, and `Knobs` is drawn at startup.
        assert_eq!(missing, [&Fault::UnsyncedLost, &Fault::Knobs]);
        assert_eq!(draw(3, BOUNDS), draw(3, BOUNDS));
    }

    #[test]
    fn data_loss_hits_only_one_node() {
        for seed in 0..200 {
            let plan = draw(seed, BOUNDS);
            let lost = plan.iter().filter_map(|planned| match &planned.event {
                Event::World(
                    Injection::Wipe { node, .. }
                    | Injection::BitRotLog { node, .. }
                    | Injection::BitRotState { node, .. },
                ) => Some(*node),
                _ => None,
            });
            assert!(lost.collect::<BTreeSet<_>>().len() <= 1, "seed {seed}");
        }
    }

    #[test]
    fn unknown_fault_name_is_reported() {
        let filter = Filter { only: Some(vec!["partitoin".into(), "#4".into()]), ..Filter::default() };
        assert_eq!(filter.unknown(), ["partitoin"]);
    }
}
