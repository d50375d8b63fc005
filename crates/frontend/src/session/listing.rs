//! An account's live sessions, as `ListSessions` and LINKED report them.

use kindred_core::model::Account;
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;

use crate::account::account_recovery::pending_recovery;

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
    }
}
