//! Builds a replica's log store and state machine on any engine.
#![allow(dead_code, clippy::unwrap_used)]

use std::sync::Arc;

use kindred_core::env::{Clock, Entropy, Env};
use kindred_core::id::{RegionIndex, ShardId};
use kindred_replica::raft::log_store::LogStore;
use kindred_replica::raft::state_machine::StateMachine;
use kindred_replica::state::{State, StorageContext};
use kindred_store::engine::Engine;
use kindred_store::log_writer::LogWriter;

pub struct FixedEnv;

impl Clock for FixedEnv {
    fn monotonic_ms(&self) -> u64 {
        1
    }
    fn wall_ms(&self) -> u64 {
        1
    }
}

impl Entropy for FixedEnv {
    fn fill(&self, bytes: &mut [u8]) {
        bytes.fill(7);
    }
}

pub const SHARD: ShardId = ShardId(100);

pub fn env() -> Env {
    Env { clock: Arc::new(FixedEnv), entropy: Arc::new(FixedEnv) }
}

/// Opens a log store and state machine on `engine`. Must be called inside a tokio runtime.
pub fn store(engine: Arc<dyn Engine>) -> (LogStore, StateMachine) {
    let writer = LogWriter::run_task(engine.clone());
    let log = LogStore::open(context(engine.clone(), writer.clone()), SHARD).unwrap();
    (log.clone(), StateMachine::new(Arc::new(state(engine, writer)), log))
}

pub fn state(engine: Arc<dyn Engine>, writer: LogWriter) -> State {
    State::open(context(engine, writer), SHARD, RegionIndex(0)).unwrap()
}

fn context(engine: Arc<dyn Engine>, log_writer: LogWriter) -> StorageContext {
    StorageContext {
        shard_map: kindred_replica::SharedShardMap::new(kindred_core::cluster::shard_map::ShardMap::initial(&[], 1)),
        engine,
        log_writer,
        env: env(),
        health: Arc::default(),
        records: Arc::default(),
        failpoints: Default::default(),
        observer: Arc::default(),
    }
}
