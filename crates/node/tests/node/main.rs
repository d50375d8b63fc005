//! Tests of a node that runs in the test's process, over real sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod keep_alive;
mod listeners;
mod priorities;
mod reopening;
mod support;
