//! Tests of a node's listeners, over real sockets.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod keep_alive;
mod listeners;
mod priorities;
mod support;
