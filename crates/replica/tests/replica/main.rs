//! Tests of a replica's log, state machine and reads.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod apply;
mod read_index;
mod retention;
mod storage;
mod support;
