//! Pairing health and the statistics on it: whether users get what they came for, and if not, which users and why.
//!
//! ```text
//!   recorder ─► snapshot ─► analysis ─┬─► anomalies ─► faults ─► summary       guardrail
//!      ▼           ▲                  └─► diagnosis
//!   history ── baseline
//! ```
//!
//! Everything here is pure: time is an argument, and nothing does I/O. The crate must not know about shards, Raft or
//! accounts. Start with [`snapshot`], which the other modules produce or read, and [`steps`].

pub mod analysis;
pub mod anomalies;
pub mod diagnosis;
pub mod faults;
pub mod guardrail;
pub mod history;
pub mod latency;
mod legacy;
pub mod limits;
pub mod merge;
pub mod outcome;
pub mod proto;
pub mod recorder;
pub mod snapshot;
pub mod sources;
pub mod steps;
pub mod summary;
