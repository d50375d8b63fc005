//! Tests that snapshots which overlap in time are installed whole or not at all.

use crate::support;

use std::pin::pin;
use std::sync::Arc;

use bytes::Bytes;
use futures::FutureExt as _;
use kindred_replica::Error;
use kindred_replica::raft::types::log_id;
use kindred_replica::state::State;
use kindred_store::engine::{Column, Engine};
use kindred_store::keys;
use kindred_store::log_writer::LogWriter;
use kindred_store::simulated::SimEngine;

fn open(engine: &Arc<dyn Engine>) -> State {
    support::state(engine.clone(), LogWriter::run_task(engine.clone()))
}

/// Adds a record whose key and value are `name`.
fn add(state: &State, generation: u32, name: &'static str) {
    state.stage_pairs(generation, vec![(name.into(), name.into())]).unwrap();
}

fn stage(state: &State, name: &'static str) -> u32 {
    let generation = state.stage();
    add(state, generation, name);
    generation
}

async fn install(state: &State, generation: u32, index: u64) -> Result<(), Error> {
    state.install(generation, Some(log_id(1, index)), Default::default()).await
}

/// The values of every generation.
fn stored(engine: &Arc<dyn Engine>) -> Vec<Bytes> {
    let (first, _) = keys::state_range(support::SHARD, 0);
    let (_, last) = keys::state_range(support::SHARD, u32::MAX);
    engine.scan(Column::State, &first, &last, 10).unwrap().into_iter().map(|(_, value)| value).collect()
}

#[tokio::test]
async fn installation_keeps_the_snapshot_that_is_still_arriving() {
    let engine: Arc<dyn Engine> = SimEngine::new();
    let state = open(&engine);
    let first = stage(&state, "first");
    let second = stage(&state, "second, chunk 1");
    install(&state, first, 10).await.unwrap();
    add(&state, second, "second, chunk 2");
    install(&state, second, 20).await.unwrap();
    assert_eq!(stored(&engine), ["second, chunk 1", "second, chunk 2"]);
}

#[tokio::test]
async fn overtaken_snapshot_is_not_installed() {
    let engine: Arc<dyn Engine> = SimEngine::new();
    let state = open(&engine);
    let first = stage(&state, "first");
    let second = stage(&state, "second");
    install(&state, second, 10).await.unwrap();
    // Corruption would discard a replica whose state is intact.
    assert!(!install(&state, first, 20).await.unwrap_err().is_corruption());
    assert_eq!(open(&engine).applied_index(), 10);
    assert_eq!(stored(&engine), ["second"]);
}

#[tokio::test]
async fn restart_deletes_a_snapshot_that_was_still_arriving() {
    let engine: Arc<dyn Engine> = SimEngine::new();
    let state = open(&engine);
    let first = stage(&state, "first");
    stage(&state, "second");
    install(&state, first, 10).await.unwrap();
    open(&engine);
    assert_eq!(stored(&engine), ["first"]);
}

#[tokio::test]
async fn retired_replica_does_not_delete_the_state_of_its_successor() {
    let engine: Arc<dyn Engine> = SimEngine::new();
    let retired = open(&engine);
    let abandoned = stage(&retired, "abandoned");
    retired.retire();
    let successor = open(&engine);
    install(&successor, stage(&successor, "live"), 10).await.unwrap();
    retired.unstage(abandoned).unwrap_err();
    assert_eq!(stored(&engine), ["live"]);
}

#[tokio::test]
async fn replica_that_is_retired_during_an_installation_leaves_the_rest_to_its_successor() {
    let engine: Arc<dyn Engine> = SimEngine::new();
    let retired = open(&engine);
    install(&retired, stage(&retired, "old"), 5).await.unwrap();
    let mut installation = pin!(install(&retired, stage(&retired, "new"), 10));
    assert!(installation.as_mut().now_or_never().is_none());
    retired.retire();
    installation.await.unwrap_err();
    assert_eq!(stored(&engine), ["old", "new"]);
    assert_eq!(open(&engine).applied_index(), 10);
    assert_eq!(stored(&engine), ["new"]);
}
