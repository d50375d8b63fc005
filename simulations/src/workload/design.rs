//! The parameters of a run, drawn from its seed or read from a scenario file.

use std::ops::Range;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::mix::Mix;
use super::plan::{self, Filter, Planned, Room};
use super::steps::Step;
use super::upheavals::Upheaval;

/// Simulated time before the first fault of a drawn plan, by which the cluster has bootstrapped.
pub const FORMED_MS: u64 = 5_000;

/// The range of account counts and the pace from which a swarm run draws.
#[derive(Clone, Debug)]
pub struct Crowd {
    accounts: Range<usize>,
    /// Multiplier for all think times.
    leisure: u64,
}

impl Crowd {
    /// Operations mostly race with each other.
    pub const BUSY: Self = Self { accounts: 3..10, leisure: 1 };
    /// Operations mostly race with faults. The `wrong_phone` fault needs at least two accounts.
    pub const SPARSE: Self = Self { accounts: 2..4, leisure: 3 };
}

/// The workload and fault plan of one run.
#[derive(Clone, Debug)]
pub struct Design {
    pub seed: u64,
    /// Number of accounts. Home regions are assigned round-robin.
    pub accounts: usize,
    pub mix: Mix,
    /// Delay between two operations of a primary, in simulated ms.
    pub breath_ms: Range<u64>,
    /// Delay between two validations by a gateway, in simulated ms.
    pub question_ms: Range<u64>,
    /// Share of mutations whose first attempt is abandoned before the reply.
    pub haste: f64,
    /// End of the fault phase, in simulated ms since the start.
    pub storm_ms: u64,
    /// Whether the run finally waits for every abandoned ticket to expire.
    pub is_patient: bool,
    pub plan: Vec<Planned>,
    /// Kinds of topology events to draw from.
    pub upheavals: Vec<Upheaval>,
    /// Scripted steps, run in order.
    pub story: Vec<Step>,
    /// Whether the fault phase ends when the script does.
    pub ends_with_story: bool,
    /// Node names, by index.
    pub nodes: Vec<String>,
}

impl Design {
    /// Draws a swarm run from `seed` and applies `filter` to its plan.
    pub fn draw(seed: u64, (nodes, crowd): (Vec<String>, Crowd), storm_ms: u64, filter: &Filter) -> Self {
        let mut chance = StdRng::seed_from_u64(seed ^ 0x0DE5_1600);
        let accounts = chance.random_range(crowd.accounts);
        let pace = crowd.leisure * [1, 1, 2, 4][chance.random_range(0..4_usize)];
        let room = Room { nodes: nodes.len(), accounts, from_ms: FORMED_MS, until_ms: storm_ms };
        Self {
            seed,
            accounts,
            mix: Mix::draw(seed),
            breath_ms: 200 * pace..900 * pace,
            question_ms: 60 * pace..300 * pace,
            haste: [0.0, 0.03, 0.1, 0.3][chance.random_range(0..4_usize)],
            storm_ms,
            is_patient: chance.random_range(0..12_u32) == 0,
            plan: filter.apply(plan::draw(seed, room)),
            story: Vec::new(),
            upheavals: Vec::new(),
            ends_with_story: false,
            nodes,
        }
    }

    /// Returns the index of the named node.
    pub fn node(&self, name: &str) -> Option<usize> {
        self.nodes.iter().position(|node| node == name)
    }

    /// Returns an independent RNG for one part of the run.
    pub fn chance(&self, part: u64) -> StdRng {
        StdRng::seed_from_u64(self.seed.wrapping_mul(0x9E37_79B9_7F4A_7C15) ^ part)
    }
}
