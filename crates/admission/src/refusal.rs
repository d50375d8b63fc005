//! Why a call was not admitted.

use std::time::Duration;

/// The limit or queue that refused a call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Scope {
    Account,
    Device,
    Address,
    Gateway,
    /// The bound on open tickets.
    Tickets,
    /// The throttle of an open incident.
    Incident,
    Shard,
    Node,
}

impl Scope {
    /// The value of `scope` in error metadata and metric labels.
    pub fn name(self) -> &'static str {
        match self {
            Self::Account => "account",
            Self::Device => "device",
            Self::Address => "address",
            Self::Gateway => "gateway",
            Self::Tickets => "tickets",
            Self::Incident => "incident",
            Self::Shard => "shard",
            Self::Node => "node",
        }
    }

    /// True if the server lacks capacity, and false if the caller exceeded a rate.
    pub fn is_overload(self) -> bool {
        matches!(self, Self::Tickets | Self::Shard | Self::Node)
    }
}

/// A call that had no effect and cost no attempt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("refused by the {} limit; retry in {retry_after:?}", .scope.name())]
pub struct Refusal {
    pub scope: Scope,
    pub retry_after: Duration,
}
