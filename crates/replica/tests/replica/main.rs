//! Tests of a replica's log, state machine and reads, and of the verification of backups.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod apply;
mod fuzz_backups;
mod read_index;
mod retention;
mod snapshots;
mod storage;
mod support;
