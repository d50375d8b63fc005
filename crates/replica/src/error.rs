//! Errors that stop a replica or a node.

use kindred_store::engine;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// A checksum or consistency check failed.
    #[error("corrupt stored record: {0}")]
    Corrupt(String),
    /// An intact record in an unknown format, possibly from a newer version. It never causes data to be discarded.
    #[error("cannot decode stored record: {0}")]
    Undecodable(String),
    #[error("the data directory belongs to node `{directory}`, not to `{name}`; give `{name}` its own data directory")]
    ForeignDirectory {
        /// Name of the node that owns the data directory.
        directory: String,
        /// The configured name.
        name: String,
    },
    #[error("the data directory belongs to another cluster")]
    ForeignCluster,
    /// The data directory belongs to an earlier incarnation.
    #[error("the cluster was recovered without this data directory")]
    Fenced,
    /// The shard is no longer in the shard map.
    #[error("the shard has been removed")]
    ShardRemoved,
    /// The data directories given to a recovery are unsuitable.
    #[error("{0}")]
    Unrecoverable(String),
    #[error("invalid Raft timings: {0}")]
    Timings(String),
    /// A replica stopped or could not start.
    #[error("raft: {0}")]
    Raft(String),
}

impl From<kindred_store::codec::Malformed> for Error {
    fn from(error: kindred_store::codec::Malformed) -> Self {
        if error.is_corruption() { Self::Corrupt(error.to_string()) } else { Self::Undecodable(error.to_string()) }
    }
}

impl From<kindred_core::state_machine::state::ReadError> for Error {
    fn from(error: kindred_core::state_machine::state::ReadError) -> Self {
        if error.is_corrupt { Self::Corrupt(error.what) } else { Self::Undecodable(error.what) }
    }
}

impl From<crate::raft::codec::Malformed> for Error {
    fn from(error: crate::raft::codec::Malformed) -> Self {
        Self::Undecodable(error.to_string())
    }
}

impl Error {
    /// Whether the stored data is corrupt, so that the replica must be rebuilt from its peers.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Engine(engine::Error::Corrupt(_)))
    }
}

/// Converts to the error type that openraft expects, keeping corruption distinct from a full disk.
pub fn to_io_error(error: impl Into<Error>) -> std::io::Error {
    let error = error.into();
    let kind = match &error {
        _ if error.is_corruption() => std::io::ErrorKind::InvalidData,
        Error::Engine(engine::Error::Full) => std::io::ErrorKind::StorageFull,
        _ => std::io::ErrorKind::Other,
    };
    std::io::Error::new(kind, error)
}
