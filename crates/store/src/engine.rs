//! The storage engine interface: an ordered key-value store with atomic batches. It is minimal, so that the same code
//! runs on RocksDB and on the simulated disk. Calls block; keep them off latency-sensitive tasks.
//! [`crate::conformance`] specifies the required behaviour as tests.

use bytes::Bytes;

/// A column family.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Column {
    /// Raft entries.
    Log,
    /// Shard state.
    State,
    /// Votes, applied indexes, node identity.
    Meta,
}

impl Column {
    pub const ALL: [Self; 3] = [Self::Log, Self::State, Self::Meta];
    /// The name on disk.
    pub fn name(self) -> &'static str {
        match self {
            Self::Log => "log",
            Self::State => "state",
            Self::Meta => "meta",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    Put(Column, Vec<u8>, Bytes),
    Delete(Column, Vec<u8>),
    /// Removes `[from, to)`; nothing if `from >= to`.
    DeleteRange(Column, Vec<u8>, Vec<u8>),
}

impl Write {
    /// The bytes of its keys and value.
    pub fn size(&self) -> usize {
        match self {
            Self::Put(_, key, value) => key.len() + value.len(),
            Self::Delete(_, key) => key.len(),
            Self::DeleteRange(_, from, to) => from.len() + to.len(),
        }
    }
}

/// Writes that are applied atomically and in order.
pub type Batch = Vec<Write>;

/// How durable a batch must be before its commit returns.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Durability {
    /// The commit returns once it and all earlier commits are on disk (fdatasync).
    Synced,
    /// The commit returns once the batch is visible. A power loss may drop the latest buffered batches.
    Buffered,
}

#[derive(Debug, Clone, thiserror::Error)]
pub enum Error {
    /// The disk is full. No part of the batch was applied.
    #[error("disk full")]
    Full,
    /// A sync failed. The node must exit without retrying or acknowledging any further write.
    #[error("sync failed, the node must stop: {0}")]
    SyncFailed(String),
    #[error("corrupt data: {0}")]
    Corrupt(String),
    #[error("storage: {0}")]
    Io(String),
}

pub type Pair = (Vec<u8>, Bytes);

/// Read access to a snapshot or, on the engine itself, to the latest state. Keys are ordered as unsigned bytes. A range
/// with `from >= to` is empty.
pub trait Read: Send + Sync {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Error>;
    /// Pairs with `from <= key < to` in order, at most `limit`.
    fn scan(&self, column: Column, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error>;
    /// The last pair with `from <= key < to`.
    fn last(&self, column: Column, from: &[u8], to: &[u8]) -> Result<Option<Pair>, Error>;
}

/// A node's storage.
pub trait Engine: Read + 'static {
    /// Applies the batch atomically; all later reads see it. After [`Error::SyncFailed`] it may or may not survive a
    /// restart. After [`Error::Full`] it is not visible.
    fn commit(&self, batch: Batch, durability: Durability) -> Result<(), Error>;
    /// A point-in-time view. It keeps what later commits replace on disk, and its scans bypass the block cache.
    fn snapshot(&self) -> Result<Box<dyn Read>, Error>;
    /// Free disk space, or `None` if it is unknown or unlimited.
    fn free_bytes(&self) -> Result<Option<u64>, Error>;
}
