//! Checkers for leader elections and liveness.

pub mod elections;
pub mod liveness;
