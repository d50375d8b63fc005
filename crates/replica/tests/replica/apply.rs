//! Tests when a follower lets a sync pass before it applies an entry.

use crate::support;

use futures::FutureExt as _;
use kindred_core::id::RequestId;
use kindred_core::state_machine::command::{Command, Entry, Invocation, Principal};
use kindred_replica::raft::types::{Data, LogEntry, log_id};
use kindred_store::codec::encode_entry;
use kindred_store::simulated::SimEngine;
use openraft::EntryPayload;
use openraft::storage::{RaftLogStorageExt as _, RaftStateMachine as _};

fn large_entry(index: u64) -> LogEntry {
    let tick = Invocation {
        request: RequestId([1; 16]),
        policy_version: 0,
        principal: Principal::Cluster,
        command: Command::Tick,
    };
    let entry = Entry {
        elapsed_ms: 1,
        wall_ms: 1,
        entropy: [0; 32],
        assigns_status_indexes: true,
        is_compact: true,
        event_retention_ms: 0,
        commands: vec![tick; 256],
        has_revocation_rules: false,
        has_removal_rules: false,
        steady_wall_ms: 0,
        has_lock_events: false,
    };
    LogEntry { log_id: log_id(1, index), payload: EntryPayload::Normal(Data(encode_entry(&entry))) }
}

#[tokio::test]
async fn follower_with_a_backlog_applies_without_waiting() {
    let (mut log, mut machine) = support::store(SimEngine::new());
    log.blocking_append((0..4).map(large_entry)).await.unwrap();
    for (index, waits) in [(0, false), (1, false), (2, true)] {
        let entries = futures::stream::iter([Ok((large_entry(index), None))]);
        let applied = machine.apply(entries).now_or_never().map(Result::unwrap);
        assert_eq!(applied.is_none(), waits, "entry {index} of 0 to 3");
    }
}
