//! Runs openraft's storage test suite on RocksDB. `kindred-replica` runs it on the simulated engine.

#[path = "../../../replica/tests/replica/support/mod.rs"]
mod support;

use kindred_replica::raft::log_store::LogStore;
use kindred_replica::raft::state_machine::StateMachine;
use kindred_replica::raft::types::Types;
use kindred_rocks::RocksEngine;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};

struct Rocks;

impl StoreBuilder<Types, LogStore, StateMachine, tempfile::TempDir> for Rocks {
    async fn build(&self) -> Result<(tempfile::TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().unwrap();
        let (log, machine) = support::store(RocksEngine::open(dir.path()).unwrap());
        Ok((dir, log, machine))
    }
}

#[test]
fn rocksdb_passes_openraft_storage_suite() {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
    runtime.block_on(Suite::test_all(Rocks)).unwrap();
}
