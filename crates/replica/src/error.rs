//! Errors that stop a replica or a node, and errors of single requests.

use std::io;

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::state::ReadError;
use kindred_store::{codec, engine};
use kindred_wire::shards::ShardError;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Engine(#[from] engine::Error),
    /// A checksum or consistency check failed.
    #[error("corrupt stored record: {0}")]
    Corrupt(String),
    /// The replica's records are intact, but its log or state is not what the rest of the shard has.
    #[error("{0}")]
    Diverged(String),
    #[error(
        "this binary is too old for the data directory, which has cluster version {stored}; it supports up to \
         {supported}. Run the release that the cluster was upgraded to"
    )]
    BinaryTooOld { stored: ClusterVersion, supported: ClusterVersion },
    /// The data directory needs a migration, and the named nodes still serve the cluster as it is.
    #[error(
        "the data directory has cluster version {stored}, and this binary runs only from version {previous}. It \
         migrates the data once no node serves the old version, but these still do: {running}. Either stop all nodes \
         and start them with this binary, or first finalize the upgrade to release 0.4.0, which needs no downtime. \
         The data is unchanged",
        previous = ClusterVersion::PREVIOUS
    )]
    MigrationBlocked { stored: ClusterVersion, running: String },
    #[error("{0}, so the data directory was not migrated")]
    MigrationRefused(String),
    #[error(
        "node {0} has not reached cluster version {previous}; if this lasts, upgrade its cluster before you add a node",
        previous = ClusterVersion::PREVIOUS
    )]
    ClusterTooOld(String),
    /// A setting that cannot change differs from the data directory. The text names the key.
    #[error("{0}; this setting cannot change, so correct the configuration")]
    SettingChanged(String),
    /// An intact record in an unknown format, possibly from a newer version. It never causes data to be discarded.
    #[error("cannot decode stored record: {0}")]
    Undecodable(String),
    #[error("the data directory belongs to node `{owner}`, not to `{name}`; give `{name}` its own data directory")]
    ForeignDataDir { owner: String, name: String },
    #[error("the data directory belongs to another cluster")]
    ForeignCluster,
    /// The data directory belongs to an earlier incarnation.
    #[error("the cluster was recovered without this data directory")]
    Fenced,
    #[error("a restore into the data directory did not finish; run `kindred ctl backup restore` again")]
    RestoreUnfinished,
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

impl From<codec::Malformed> for Error {
    fn from(error: codec::Malformed) -> Self {
        if error.is_corruption() { Self::Corrupt(error.to_string()) } else { Self::Undecodable(error.to_string()) }
    }
}

impl From<ReadError> for Error {
    fn from(error: ReadError) -> Self {
        if error.is_corrupt { Self::Corrupt(error.what) } else { Self::Undecodable(error.what) }
    }
}

impl From<crate::base::codec::Malformed> for Error {
    fn from(error: crate::base::codec::Malformed) -> Self {
        Self::Undecodable(error.to_string())
    }
}

impl Error {
    /// Whether the configuration or the binary does not fit the data directory.
    pub fn is_mismatch(&self) -> bool {
        matches!(
            self,
            Self::BinaryTooOld { .. }
                | Self::SettingChanged(_)
                | Self::ForeignDataDir { .. }
                | Self::RestoreUnfinished
                | Self::MigrationBlocked { .. }
                | Self::MigrationRefused(_)
        )
    }

    /// Whether the stored data is corrupt, so that the replica must be rebuilt from its peers.
    pub fn is_corruption(&self) -> bool {
        matches!(self, Self::Corrupt(_) | Self::Diverged(_) | Self::Engine(engine::Error::Corrupt(_)))
    }
}

/// Converts to the error type that openraft expects, keeping corruption distinct from a full disk.
pub fn to_io_error(error: impl Into<Error>) -> io::Error {
    let error = error.into();
    let kind = match &error {
        _ if error.is_corruption() => io::ErrorKind::InvalidData,
        Error::Engine(engine::Error::Full) => io::ErrorKind::StorageFull,
        _ => io::ErrorKind::Other,
    };
    io::Error::new(kind, error)
}

/// Returned while a shard has no usable leader.
pub const NO_LEADER: ShardError = ShardError::Unavailable { retry_after_ms: 150 };

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RequestError {
    /// This replica is not the leader, so the request had no effect. Holds the leader's node name, if known.
    NotLeader(Option<String>),
    Shard(ShardError),
}

impl RequestError {
    /// Marks `span` as failed with this error.
    pub(crate) fn record(&self, span: &kindred_wire::trace::Span) {
        match self {
            Self::NotLeader(_) => span.fail(self),
            Self::Shard(error) => span.fail(error),
        }
    }
}

impl From<ShardError> for RequestError {
    fn from(error: ShardError) -> Self {
        Self::Shard(error)
    }
}
