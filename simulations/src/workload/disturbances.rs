//! The events of the world that a client must know of to judge its replies.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use crate::faults::{Fault, Injection};
use crate::world::EventKind;

#[derive(Default)]
pub struct Disturbances {
    recoveries: AtomicU64,
    budget_resets: AtomicU64,
    /// How many faults that duplicate requests have begun, and how many have ended.
    duplications_begun: AtomicU64,
    duplications_ended: AtomicU64,
    /// The nodes without a process, each with the time at which it ended.
    down_since_us: Mutex<BTreeMap<usize, u64>>,
    /// Until when each node has known of an open incident; `u64::MAX` if it still does.
    incident_until_us: Mutex<BTreeMap<usize, u64>>,
}

impl Disturbances {
    pub fn observe(&self, event: &EventKind, now_us: u64) {
        match event {
            EventKind::Killed { node, .. } | EventKind::Died { node, .. } => {
                self.down_since_us.lock().insert(*node, now_us);
            }
            EventKind::Started { node, .. } => _ = self.down_since_us.lock().remove(node),
            EventKind::Linking { node, state, .. } => {
                let mut all = self.incident_until_us.lock();
                let until_us = all.entry(*node).or_default();
                let is_open = state.incidents.iter().any(|incident| incident.is_open);
                *until_us = if is_open { u64::MAX } else { now_us.min(*until_us) };
            }
            _ => {}
        }
        let duplicates = |it: &Injection| matches!(it.fault(), Fault::MessageDuplicate | Fault::RequestReplay);
        let counter = match event {
            EventKind::Injected(injection) if duplicates(injection) => &self.duplications_begun,
            EventKind::Healed(injection) if duplicates(injection) => &self.duplications_ended,
            EventKind::Recovered { .. } => &self.recoveries,
            EventKind::Started { .. } | EventKind::Injected(Injection::ClockJump { .. }) => &self.budget_resets,
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// A number that rises with each disaster recovery.
    pub fn recoveries(&self) -> u64 {
        self.recoveries.load(Ordering::Relaxed)
    }

    /// A number that rises whenever a node may have refilled its budgets at once.
    pub fn budget_resets(&self) -> u64 {
        self.budget_resets.load(Ordering::Relaxed)
    }

    /// Whether a node has had no process from before this time until now.
    pub fn is_any_node_down_since(&self, at_us: u64) -> bool {
        self.down_since_us.lock().values().any(|since_us| *since_us < at_us)
    }

    /// Whether the node has known of an open incident at any time since this one.
    pub fn has_had_incident_since(&self, node: usize, at_us: u64) -> bool {
        self.incident_until_us.lock().get(&node).is_some_and(|until_us| *until_us >= at_us)
    }

    /// A mark for [`Self::has_duplicated_since`].
    pub fn duplication(&self) -> u64 {
        self.duplications_ended.load(Ordering::Relaxed)
    }

    /// Whether the network may have duplicated a request since the mark was taken.
    pub fn has_duplicated_since(&self, mark: u64) -> bool {
        self.duplications_begun.load(Ordering::Relaxed) > mark
    }
}
