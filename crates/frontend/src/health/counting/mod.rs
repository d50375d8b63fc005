//! Turns calls and committed events into counts.
//!
//! ```text
//!   applied entry ─► events ─► callers, for the approver's app ─► the proposer's counts
//!                      └─► handoffs, for stalls ─────────────────┘
//!   refused call ─► calls ─► classify ─► endings: grace period, then one node per attempt ─► its counts
//! ```
//!
//! **Invariant:** an attempt counts once, however often and through whichever nodes it is retried.

pub(crate) mod callers;
pub(crate) mod calls;
mod classify;
pub(crate) mod counts;
pub(super) mod endings;
pub(super) mod events;
mod export;
pub(super) mod handoffs;
pub(crate) mod sessions;
mod ticket_reads;
