//! Tests of what only the `kindred` package has: its tool programs, and replicas on RocksDB.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod storage;
mod tools;
