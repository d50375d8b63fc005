//! The two simulated networks. Production code uses either through `kindred_wire::net::Net`.
//!
//! ```text
//!   tonic:     client ─ HTTP/2 ─ bytes ─ turmoil's TCP ─ bytes ─ HTTP/2 ─ service    full stack, 2 ms ticks
//!   messages:  client ─ request, stream messages, response ─ service                 no HTTP/2, per-message faults
//! ```
//!
//! For the message-level network read [`fabric`], [`calls`], [`rules`] and [`lockstep`]. [`tonic`] is independent.

pub mod calls;
pub mod digest;
pub mod fabric;
pub mod lockstep;
mod request_faults;
pub mod rules;
pub mod tonic;
pub mod via_gateway;
