//! An account's live sessions and pending recovery, as `ListSessions` and LINKED report them.

use kindred_core::model::{Account, AccountRecovery};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;

pub(crate) fn listing(account: &Account, home_region: String, shard_time_ms: u64) -> pb::ListSessionsReply {
    pb::ListSessionsReply {
        recovery: pending_recovery(account, shard_time_ms),
        sessions: account.live_sessions().map(convert::session).collect(),
        set_version: account.set_version,
        set_digest: convert::raw(account.set_digest.as_bytes()),
        auth_epoch: account.auth_epoch,
        home_region,
        companion_limit: account.companion_limit,
        locked: account.locked_at_ms.is_some(),
        record_version: account.record_version,
        generation: account.generation(),
        account_name: account.name.clone(),
    }
}

/// The notice for the account's devices, at shard time `now_ms`.
pub(crate) fn pending_recovery(account: &Account, now_ms: u64) -> Option<pb::PendingRecovery> {
    account.pending_account_recovery(now_ms).map(|recovery| recovery_to_proto(recovery, now_ms))
}

pub(crate) fn recovery_to_proto(recovery: &AccountRecovery, now_ms: u64) -> pb::PendingRecovery {
    pb::PendingRecovery {
        id: convert::raw(recovery.id.as_bytes()),
        device: Some(convert::device(&recovery.device)),
        end_companions: recovery.end_companions,
        ready_in_ms: recovery.ready_at_ms.saturating_sub(now_ms),
        expires_in_ms: recovery.expires_at_ms.saturating_sub(now_ms),
        started_wall_ms: recovery.started_wall_ms,
    }
}
