//! Pairing health and the statistics on it: the funnel, the diagnosis of a failure and the rollout guardrail.
//!
//! Everything here is pure: time is an argument, and nothing does I/O. The crate must not know about shards, Raft or
//! accounts. Start with [`snapshot`], which the other modules produce or read.

pub mod diagnosis;
pub mod guardrail;
pub mod latency;
pub mod limits;
pub mod merge;
pub mod proto;
pub mod recorder;
pub mod snapshot;
pub mod summary;
pub mod trials;
