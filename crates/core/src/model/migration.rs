//! An account's migration state.

use crate::id::{RegionIndex, SessionId, ShardId};

/// An account's migration state.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct MigrationState {
    /// The migration in progress. While it is set, the account is read-only.
    pub outbound: Option<OutboundMove>,
    /// The last completed migration. Informational only.
    pub last_move: Option<CompletedMove>,
    /// Status-list indexes in former home regions that unexpired tokens may still name, oldest first.
    pub former_indexes: Vec<FormerStatusIndex>,
}

/// A session's status-list index in a former home region. Tokens signed there refer to it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FormerStatusIndex {
    pub home: RegionIndex,
    /// The shard in that region; `None` means the owner under the initial shard map.
    pub shard: Option<ShardId>,
    pub session: SessionId,
    pub status_index: u64,
    /// Shard time at which the last such token expires.
    pub until_ms: u64,
}

/// A migration in progress, as recorded at the source.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutboundMove {
    pub to: RegionIndex,
    /// The account's `home_epoch` at the destination. Unique to this attempt.
    pub home_epoch: u64,
    /// Shard time at which the migration began.
    pub since_ms: u64,
    /// Whether the source has stopped serving the account. From then on, only the directory shard knows the owner.
    pub is_fenced: bool,
    /// The operator who requested it.
    pub operator: String,
}

/// The record of an account's arrival from another region.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CompletedMove {
    pub from: RegionIndex,
    /// `set_version` on arrival.
    pub set_version: u64,
    /// The leader's wall clock when the account arrived.
    pub wall_ms: u64,
    /// The operator who requested it.
    pub operator: String,
}

/// What a former home region keeps, permanently, of a migrated account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ForwardingRecord {
    /// The destination. The account may have migrated again since.
    pub home: RegionIndex,
    pub home_epoch: u64,
}

/// Why a shard does not serve an account.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Redirect {
    /// A migration is in progress; retry shortly.
    Moving,
    Moved(ForwardingRecord),
}
