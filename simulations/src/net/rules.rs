//! Latency and per-message faults of the message-level network.

use std::collections::BTreeSet;

use rand::{RngExt as _, rngs::StdRng};

use crate::faults::{Counts, Fault};

/// Index of a host: nodes first, in order, then clients.
pub type Host = usize;

/// Minimum and maximum latency, µs. The minimum is one tick, so no message arrives in the tick in which it was sent.
pub const LATENCY_US: (u64, u64) = (10_000, 25_000);

/// The active network faults. Rates are per 1,000 messages.
#[derive(Default)]
pub struct Rules {
    /// Number of nodes. Hosts with a higher index are clients.
    pub nodes: usize,
    pub loss: u32,
    /// Rate, and maximum extra delay in µs.
    pub delay: (u32, u64),
    /// Applies only between nodes.
    pub duplicate: u32,
    /// Applies only between nodes.
    pub reorder: u32,
    /// Replay rate and reorder rate on revocation feeds.
    pub feed: (u32, u32),
    /// Blocked (from, to) pairs.
    pub blocked: BTreeSet<(Host, Host)>,
    /// Blocked directions between a node and all clients: (node, whether towards the node).
    pub cut_off: BTreeSet<(Host, bool)>,
    /// How often each fault fired.
    pub counts: Counts,
}

/// How one message is delivered.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Fate {
    /// Latency in µs, or `None` if the message is lost.
    pub after_us: Option<u64>,
    /// Latency of a duplicate, µs.
    pub again_us: Option<u64>,
    /// Whether it may arrive before earlier messages.
    pub overtakes: bool,
}

impl Rules {
    /// Draws the delivery of a message. Only messages between nodes can be duplicated or reordered.
    pub fn fate(&mut self, rng: &mut StdRng, (from, to): (Host, Host), whole: bool) -> Fate {
        let way = |rng: &mut StdRng| rng.random_range(LATENCY_US.0..=LATENCY_US.1);
        let mut fate = Fate { after_us: Some(way(rng)), again_us: None, overtakes: false };
        if from == to {
            return fate;
        }
        if self.is_blocked(from, to) {
            return Fate { after_us: None, ..fate };
        }
        if strikes(rng, self.loss) {
            self.counts.add(Fault::MessageLoss);
            return Fate { after_us: None, ..fate };
        }
        if strikes(rng, self.delay.0) {
            self.counts.add(Fault::MessageDelay);
            fate.after_us = fate.after_us.map(|us| us + rng.random_range(0..=self.delay.1));
        }
        if whole && strikes(rng, self.duplicate) {
            self.counts.add(Fault::MessageDuplicate);
            fate.again_us = Some(way(rng) + rng.random_range(0..200_000));
        }
        if whole && strikes(rng, self.reorder) {
            self.counts.add(Fault::MessageReorder);
            fate.overtakes = true;
            fate.after_us = fate.after_us.map(|us| us + rng.random_range(0..100_000));
        }
        fate
    }

    /// Replays or reorders a revocation feed message. A connection never does that, but a proxy might.
    pub fn garble(&mut self, rng: &mut StdRng, fate: Fate) -> Fate {
        let Some(after_us) = fate.after_us else { return fate };
        let mut garbled = fate;
        if strikes(rng, self.feed.0) {
            self.counts.add(Fault::FeedReplay);
            garbled.again_us = Some(after_us + rng.random_range(0..3_000_000));
        }
        if strikes(rng, self.feed.1) {
            self.counts.add(Fault::FeedReorder);
            garbled.overtakes = true;
            garbled.after_us = Some(after_us + rng.random_range(0..1_500_000));
        }
        garbled
    }

    pub fn is_blocked(&self, from: Host, to: Host) -> bool {
        if self.blocked.is_empty() && self.cut_off.is_empty() {
            return false;
        }
        let is_client = |host: Host| host >= self.nodes;
        self.blocked.contains(&(from, to))
            || (is_client(from) && self.cut_off.contains(&(to, true)))
            || (is_client(to) && self.cut_off.contains(&(from, false)))
    }
}

fn strikes(rng: &mut StdRng, per_mille: u32) -> bool {
    // Draw only while the fault is active, so that adding a fault disturbs other seeds as little as possible.
    per_mille > 0 && rng.random_range(0..1_000) < per_mille
}
