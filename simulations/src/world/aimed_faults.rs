//! Faults that wait for a state instead of a time, and then hit the node that reached it first.

use rand::RngExt as _;

use crate::faults::{AimedEffect, Fault, Injection};
use crate::world::World;

impl World {
    /// Reports that the node was the first to apply a command, which the run has now seen this many times. The chance
    /// that a fault takes it falls with that number, so rare commands are hit about as often as frequent ones.
    pub fn on_command(&mut self, node: usize, occurrences: u64) {
        if !self.aimed_faults.is_empty() && self.rng.random_range(0..occurrences.max(1)) == 0 {
            self.fire_aimed_fault(Fault::AimedAtCommand, node);
        }
    }

    /// Fires the oldest waiting fault of this kind.
    pub fn fire_aimed_fault(&mut self, kind: Fault, node: usize) {
        let Some(at) = self.aimed_faults.iter().position(|(waiting, ..)| *waiting == kind) else { return };
        let (_, effect, for_ms) = self.aimed_faults[at];
        let injection = match effect {
            AimedEffect::Crash => Injection::CrashAndClose { node, down_ms: for_ms },
            AimedEffect::PowerLoss => {
                Injection::PowerLoss { nodes: vec![node], lose_per_mille: 1_000, down_ms: for_ms }
            }
            AimedEffect::Partition => Injection::Partition { nodes: vec![node], clients: false, for_ms },
            AimedEffect::Pause => Injection::Pause { node, for_ms },
        };
        if self.inject(&injection).is_ok() {
            self.aimed_faults.remove(at);
            self.fault_counts.add(kind);
        }
    }
}
