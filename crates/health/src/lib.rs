//! Whether users get what they came for, and if not, which users and why: from known facts, and else from statistics.
//!
//! ```text
//!   facts ───────────────────────────────────────────┐
//!   recorder ─► snapshot ─► analysis ─► anomalies ─► faults ─► summary, diagnosis       guardrail
//!      ▼           ▲
//!   history ── baseline
//! ```
//!
//! Everything here is pure: time is an argument, and nothing does I/O. The crate must not know about shards, Raft or
//! accounts. Start with [`snapshot`], which the other modules produce or read, and [`steps`].

pub mod analysis;
mod anomalies;
pub mod diagnosis;
pub mod facts;
pub mod faults;
pub mod funnel;
pub mod guardrail;
pub mod history;
pub mod latency;
pub mod legacy;
pub mod limits;
pub mod merge;
pub mod outcome;
pub mod proto;
pub mod recorder;
pub mod snapshot;
pub mod sources;
pub mod steps;
pub mod summary;
