//! Runs openraft's storage test suite on the simulated engine. crates/kindred/tests runs it on RocksDB.

use crate::support;

use kindred_replica::raft::log_store::LogStore;
use kindred_replica::raft::state_machine::StateMachine;
use kindred_replica::raft::types::Types;
use kindred_store::simulated::SimEngine;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

struct SimStoreBuilder;

impl StoreBuilder<Types, LogStore, StateMachine> for SimStoreBuilder {
    async fn build(&self) -> Result<((), LogStore, StateMachine), StorageError<Types>> {
        let (log, machine) = support::store(SimEngine::new());
        Ok(((), log, machine))
    }
}

#[test]
fn openraft_storage_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(SimStoreBuilder)).unwrap();
}
