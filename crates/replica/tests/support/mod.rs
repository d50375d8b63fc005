//! Builds a replica's log store and state machine on any engine.
#![allow(dead_code, clippy::unwrap_used)]

use std::sync::Arc;

use kindred_core::env::{Clock, Entropy, Env};
use kindred_core::id::{RegionIndex, ShardId};
use kindred_replica::log_store::LogStore;
use kindred_replica::machine::Machine;
use kindred_replica::state::{Opening, State};
use kindred_store::engine::Engine;
use kindred_store::log_writer::LogWriter;

/// A constant clock and constant entropy.
pub struct Still;

impl Clock for Still {
    fn monotonic_ms(&self) -> u64 {
        1
    }
    fn wall_ms(&self) -> u64 {
        1
    }
}

impl Entropy for Still {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

pub const SHARD: ShardId = ShardId(100);

pub fn env() -> Env {
    Env { clock: Arc::new(Still), entropy: Arc::new(Still) }
}

/// Must be called inside a tokio runtime.
pub fn store(engine: Arc<dyn Engine>) -> (LogStore, Machine) {
    let writer = LogWriter::run_task(engine.clone());
    let opening = || Opening {
        maps: kindred_replica::maps::Maps::new(kindred_core::map::ShardMap::fixed(&[], 1)),
        engine: engine.clone(),
        log_writer: writer.clone(),
        env: env(),
        health: Arc::default(),
        records: Arc::default(),
        points: Default::default(),
    };
    let log = LogStore::open(opening(), SHARD).unwrap();
    let state = Arc::new(State::open(opening(), SHARD, RegionIndex(0)).unwrap());
    (log, Machine::new(state))
}
