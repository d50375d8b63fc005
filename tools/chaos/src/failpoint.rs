//! The points in a link at which a node can be killed.

/// Where a link can be paused. The link is cross-region, so it runs as a saga over two shards.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Failpoint {
    /// The frontend has learned that the approval is committed.
    Approved,
    /// The leader of the account's shard is about to propose the link.
    Proposed,
    /// A replica has the link entry in memory.
    Appended,
    /// A replica has the link entry on disk.
    Synced,
    /// The frontend has learned that the link is committed, but has not settled the ticket.
    Committed,
    /// A replica has applied the link.
    Applied,
    /// The leader of the account's shard has replied.
    Answered,
    /// The ticket is settled and the frontend is about to notify the companion.
    Settled,
}

impl Failpoint {
    /// All failpoints, in the order in which a link passes them.
    pub(crate) const ALL: [Self; 8] = [
        Self::Approved,
        Self::Proposed,
        Self::Appended,
        Self::Synced,
        Self::Committed,
        Self::Applied,
        Self::Answered,
        Self::Settled,
    ];

    /// The name in the failpoint service and in the history.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Approved => "ticket.approved",
            Self::Proposed => "link.proposed",
            Self::Appended => "link.appended",
            Self::Synced => "link.synced",
            Self::Committed => "link.committed",
            Self::Applied => "link.applied",
            Self::Answered => "link.answered",
            Self::Settled => "ticket.settled",
        }
    }
}
