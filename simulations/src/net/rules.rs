//! Network conditions under faults, and their effect on each message of the message-level network.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::{RngExt as _, rngs::StdRng};

use crate::faults::{Fault, FaultCounts, Injection};
use crate::net::request_faults::RequestFault;

/// Index of a host: nodes first, in order, then clients.
pub type Host = usize;

/// Minimum and maximum latency, µs. The minimum is one tick, so no message arrives in the tick in which it was sent.
pub const LATENCY_US: (u64, u64) = (10_000, 25_000);

/// The longest that a write is held back, or after which it is replayed.
const REQUEST_DELAY_MS_MAX: u64 = 10_000;

/// The combined effect of all active faults on the network. Rates are per 1,000 messages.
#[derive(Default)]
pub struct NetworkConditions {
    pub loss: u32,
    /// Rate of delayed messages, and their maximum extra delay in µs.
    pub delay: (u32, u64),
    /// Rate of duplicated messages between nodes.
    pub duplicate: u32,
    /// Rate of reordered messages between nodes.
    pub reorder: u32,
    /// Delay rate and replay rate of the writes of devices.
    pub requests: (u32, u32),
    /// Replay rate and reorder rate on revocation feeds.
    pub feed: (u32, u32),
    /// Blocked (from, to) pairs of nodes.
    pub blocked: BTreeSet<(Host, Host)>,
    /// (from, to) pairs of nodes whose connections close when they are used.
    pub closing: BTreeSet<(Host, Host)>,
    /// Blocked directions between a node and all clients: (node, whether towards the node).
    pub cut_off: BTreeSet<(Host, bool)>,
}

impl NetworkConditions {
    /// Combines the active faults. Of two faults of one kind, the higher rate applies.
    pub fn from_faults<'a>(active: impl Iterator<Item = &'a Injection>, nodes: usize) -> Self {
        let mut conditions = Self::default();
        for injection in active {
            match injection {
                Injection::MessageLoss { per_mille, .. } => conditions.loss = conditions.loss.max(*per_mille),
                Injection::MessageDelay { per_mille, extra_ms, .. } => {
                    conditions.delay = (conditions.delay.0.max(*per_mille), conditions.delay.1.max(extra_ms * 1_000));
                }
                Injection::MessageDuplicate { per_mille, .. } => {
                    conditions.duplicate = conditions.duplicate.max(*per_mille);
                }
                Injection::MessageReorder { per_mille, .. } => conditions.reorder = conditions.reorder.max(*per_mille),
                Injection::RequestDelay { per_mille, .. } => {
                    conditions.requests.0 = conditions.requests.0.max(*per_mille)
                }
                Injection::RequestReplay { per_mille, .. } => {
                    conditions.requests.1 = conditions.requests.1.max(*per_mille)
                }
                Injection::FeedReplay { per_mille, .. } => conditions.feed.0 = conditions.feed.0.max(*per_mille),
                Injection::FeedReorder { per_mille, .. } => conditions.feed.1 = conditions.feed.1.max(*per_mille),
                Injection::Partition { nodes: isolated, clients, .. } => {
                    conditions.partition(isolated, nodes, true, true, *clients);
                }
                Injection::OneWayPartition { nodes: isolated, clients, .. } => {
                    conditions.partition(isolated, nodes, true, false, *clients);
                }
                Injection::ProxyDown { a, b, .. } => conditions.closing.extend([(*a, *b), (*b, *a)]),
                Injection::PartialPartition { a, b, .. } => conditions.blocked.extend([(*a, *b), (*b, *a)]),
                _ => {}
            }
        }
        conditions
    }

    fn partition(&mut self, isolated: &[usize], nodes: usize, out: bool, back: bool, clients: bool) {
        for node in isolated {
            for other in (0..nodes).filter(|other| !isolated.contains(other)) {
                self.blocked.extend(out.then_some((*node, other)));
                self.blocked.extend(back.then_some((other, *node)));
            }
            if clients {
                self.cut_off.extend(out.then_some((*node, false)));
                self.cut_off.extend(back.then_some((*node, true)));
            }
        }
    }
}

#[derive(Default)]
pub struct NetworkFaults {
    /// Number of nodes. Hosts with a higher index are clients.
    pub nodes: usize,
    pub conditions: NetworkConditions,
    pub counts: FaultCounts,
    /// How often all faults have been healed.
    pub healings: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    /// Latency in µs, or `None` if the message is lost.
    pub after_us: Option<u64>,
    /// Latency of a duplicate, µs.
    pub duplicate_after_us: Option<u64>,
    /// Whether the message may arrive before earlier ones.
    pub is_reordered: bool,
}

impl NetworkFaults {
    /// Draws the delivery of a message. Only messages between nodes can be duplicated or reordered.
    pub fn draw_delivery(&mut self, rng: &mut StdRng, from: Host, to: Host, is_peer_message: bool) -> Delivery {
        let latency = |rng: &mut StdRng| rng.random_range(LATENCY_US.0..=LATENCY_US.1);
        let mut delivery = Delivery { after_us: Some(latency(rng)), duplicate_after_us: None, is_reordered: false };
        if from == to {
            return delivery;
        }
        if self.is_blocked(from, to) {
            return Delivery { after_us: None, ..delivery };
        }
        if fires(rng, self.conditions.loss) {
            self.counts.add(Fault::MessageLoss);
            return Delivery { after_us: None, ..delivery };
        }
        if fires(rng, self.conditions.delay.0) {
            self.counts.add(Fault::MessageDelay);
            delivery.after_us = delivery.after_us.map(|us| us + rng.random_range(0..=self.conditions.delay.1));
        }
        if is_peer_message && fires(rng, self.conditions.duplicate) {
            self.counts.add(Fault::MessageDuplicate);
            delivery.duplicate_after_us = Some(latency(rng) + rng.random_range(0..200_000));
        }
        if is_peer_message && fires(rng, self.conditions.reorder) {
            self.counts.add(Fault::MessageReorder);
            delivery.is_reordered = true;
            delivery.after_us = delivery.after_us.map(|us| us + rng.random_range(0..100_000));
        }
        delivery
    }

    pub(super) fn draw_request_fault(&mut self, rng: &mut StdRng) -> Option<RequestFault> {
        let delay = |rng: &mut StdRng| Duration::from_millis(rng.random_range(0..REQUEST_DELAY_MS_MAX));
        if fires(rng, self.conditions.requests.0) {
            self.counts.add(Fault::RequestDelay);
            return Some(RequestFault::Late(delay(rng)));
        }
        fires(rng, self.conditions.requests.1).then(|| {
            self.counts.add(Fault::RequestReplay);
            RequestFault::Replayed(delay(rng))
        })
    }

    /// Replays or reorders a revocation feed message. A connection never does that, but a proxy might.
    pub fn apply_feed_faults(&mut self, rng: &mut StdRng, delivery: Delivery) -> Delivery {
        let Some(after_us) = delivery.after_us else { return delivery };
        let mut faulted = delivery;
        if fires(rng, self.conditions.feed.0) {
            self.counts.add(Fault::FeedReplay);
            faulted.duplicate_after_us = Some(after_us + rng.random_range(0..3_000_000));
        }
        if fires(rng, self.conditions.feed.1) {
            self.counts.add(Fault::FeedReorder);
            faulted.is_reordered = true;
            faulted.after_us = Some(after_us + rng.random_range(0..1_500_000));
        }
        faulted
    }

    pub fn is_blocked(&self, from: Host, to: Host) -> bool {
        let NetworkConditions { blocked, cut_off, .. } = &self.conditions;
        let is_client = |host: Host| host >= self.nodes;
        blocked.contains(&(from, to))
            || (is_client(from) && cut_off.contains(&(to, true)))
            || (is_client(to) && cut_off.contains(&(from, false)))
    }
}

fn fires(rng: &mut StdRng, per_mille: u32) -> bool {
    // Draw only while the fault is active, so that adding a fault disturbs other seeds as little as possible.
    per_mille > 0 && rng.random_range(0..1_000) < per_mille
}
