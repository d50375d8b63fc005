//! Tests the checkers on random valid histories and on single corruptions of them.
#![allow(clippy::unwrap_used, clippy::expect_used, clippy::panic)]

mod corruptions;
mod generator;
mod model;
mod tests;
