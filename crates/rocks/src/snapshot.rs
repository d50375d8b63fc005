//! A RocksDB snapshot that keeps its database open.

use std::sync::Arc;

use bytes::Bytes;
use kindred_store::engine::{Column, Error, Pair, Read};
use rocksdb::DB;

use crate::read;

type BorrowedSnapshot<'db> = rocksdb::Snapshot<'db>;

self_cell::self_cell!(
    /// A point-in-time view that later commits do not change.
    pub(crate) struct Snapshot {
        owner: Arc<DB>,
        #[covariant]
        dependent: BorrowedSnapshot,
    }
);

impl Snapshot {
    pub(crate) fn take(db: Arc<DB>) -> Self {
        Self::new(db, |db| db.snapshot())
    }
}

impl Read for Snapshot {
    fn get(&self, column: Column, key: &[u8]) -> Result<Option<Bytes>, Error> {
        read::get(self.borrow_owner(), Some(self.borrow_dependent()), column, key)
    }

    fn scan(&self, column: Column, from: &[u8], to: &[u8], limit: usize) -> Result<Vec<Pair>, Error> {
        read::scan(self.borrow_owner(), Some(self.borrow_dependent()), column, (from, to), limit)
    }

    fn last(&self, column: Column, from: &[u8], to: &[u8]) -> Result<Option<Pair>, Error> {
        read::last(self.borrow_owner(), Some(self.borrow_dependent()), column, (from, to))
    }
}
