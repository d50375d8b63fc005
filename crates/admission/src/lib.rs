//! Admission control: decides which calls a node starts now, which wait and which it refuses.
//!
//! ```text
//!   call ─► Budgets: check ─► Gate: fair queue, adaptive limit ─► Budgets: charge ─► shard
//!                │                      │
//!                └───── Refusal ────────┴─► RefusalDelays: delay the reply
//! ```
//!
//! This crate knows nothing about gRPC, signatures or commands; keys are opaque bytes. All state belongs to one node,
//! is bounded ([`limits`]) and is deterministic: rates use the injected [`Clock`], and latencies use `tokio::time`.
//!
//! Start with [`Gate`], then [`Budgets`]. [`LowPriorityQueue`] orders the work that has started.
//! [`CreditIssuer`] and [`WaitingRoom`] move the refusals of an overload to the gateways.
//! docs/design/overload-and-rollouts.md gives the reasons.

mod address;
mod budgets;
mod config;
mod credit;
mod expiring;
mod gate;
pub mod limits;
mod low_priority;
mod rate;
mod rate_limit;
mod refusal;
mod refusal_delays;

pub use address::AddressPrefix;
pub use budgets::guesses::{CodeGuesses, GuessCharge};
pub use budgets::{Budgets, OpenCharge, OpenKeys, ScanCharge, ScanKeys};
pub use config::Config;
pub use credit::{CREDIT_METADATA, Claim, Credit, CreditIssuer, Delay, WaitingRoom};
pub use gate::{Call, Flow, Gate, GateStatus, Permit, Priority};
pub use low_priority::LowPriorityQueue;
pub use rate::Rate;
pub use rate_limit::{Clock, RateLimit};
pub use refusal::{Refusal, Scope};
pub use refusal_delays::{ConnectionLoad, RefusalDelays};

/// An account, device key, app version or other key of a table.
type Key = std::sync::Arc<[u8]>;
