//! Commands that the cluster submits to itself.

use std::time::Duration;

use kindred_core::id::RequestId;
use kindred_core::model::Rejection;
use kindred_core::state_machine::command::{Command, Invocation, Principal, Submission};
use tokio::time::Instant;

use crate::replica::Replica;

/// Timeout for one effect or one saga step.
pub const STEP_TIMEOUT: Duration = Duration::from_secs(3);

/// How long an internal command may wait in the proposal queue.
const PROPOSE_TIMEOUT_MS: u64 = 2_000;

/// Wraps an internal command. Its request id is not stored.
pub fn internal_invocation(command: Command) -> Invocation {
    Invocation { request: RequestId([0; 16]), policy_version: 0, principal: Principal::Cluster, command }
}

pub fn submission(invocation: Invocation) -> Submission {
    Submission {
        envelope: invocation,
        proof: None,
        possession: None,
        reference: None,
        propose_within_ms: PROPOSE_TIMEOUT_MS,
    }
}

pub fn internal_submission(command: Command) -> Submission {
    submission(internal_invocation(command))
}

pub async fn propose(replica: &Replica, command: Command) -> bool {
    let deadline = Instant::now() + Duration::from_millis(PROPOSE_TIMEOUT_MS);
    let committed = replica.propose(internal_invocation(command), deadline).await;
    committed.is_ok_and(|committed| !matches!(committed.reply, Err(Rejection::WrongShard)))
}
