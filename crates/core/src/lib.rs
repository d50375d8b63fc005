//! Kindred's domain model: types, limits and the deterministic state machine of a shard.
//!
//! ```text
//!   Submission ─authenticate(view, …)→ Invocation ─┐ batched by the leader into an Entry
//!                                         ▼
//!   View ─────► apply(view, entry, log_index, region) ──► ApplyResult { changes, replies, touched, … }
//!    ▲                                                        │
//!    └──────────────── written with the applied index ◄───────┘ changes
//!    └─► answer(view, …, query) ──► Answer
//! ```
//!
//! This crate owns the session set and the rules for changing it. It must not know about clocks, sockets, disks, Raft,
//! protobuf or async. **Invariant:** the state machine never iterates over a hash map, and takes time and randomness
//! only from the log entry.
//!
//! Start with [`model`] and [`state`], then read `command`, `apply`, `authenticate` and `query` in [`state_machine`]. A
//! link is applied in `state_machine/apply/link.rs`.
//!
//! # Layers
//!
//! A module imports only from the rows below its own, which `tests/tests/tidy/layers.rs` enforces.
//!
//! | Module | Responsibility |
//! |---|---|
//! | `state_machine` | Commands: authenticating and applying them; queries |
//! | `migration`, `request_hash` | Moving accounts and slots, and export bundles; what a device proof covers |
//! | `reconcile` | Comparing a client's view with the session set |
//! | `state` | A shard's keys and records, and the view that reads them |
//! | `cluster`, `invariants`, `outcome` | Shard map, node registry and placement; checks of a change; replies |
//! | `account` | Permissions, audit trail, expiry, suspensions, events and the digest chain |
//! | `code`, `handoff`, `linking` | Typed codes; history transfers; linking policies and incidents |
//! | `crypto`, `disaster_recovery` | Signed encodings, nonces and region keys; incarnations and repairs |
//! | `model` | Accounts, sessions, tombstones and tickets |
//! | `id` | Identifiers and public keys |
//! | `env`, `legacy`, `limits` | Time and randomness; what remains for old data; every bound |

pub mod account;
pub mod cluster;
pub mod code;
pub mod crypto;
pub mod disaster_recovery;
pub mod env;
pub mod handoff;
pub mod id;
pub mod invariants;
pub mod legacy;
pub mod limits;
pub mod linking;
pub mod migration;
pub mod model;
#[cfg(kindred_mutants)]
pub mod mutants;
pub mod outcome;
pub mod reconcile;
pub mod request_hash;
pub mod state;
pub mod state_machine;

/// A hook for a deliberate bug: one statement that calls the crate's `mutants` module. It is compiled only under
/// `--cfg kindred_mutants`.
#[doc(hidden)]
#[macro_export]
macro_rules! mutant {
    (let $($binding:tt)*) => {
        #[cfg(kindred_mutants)]
        let $($binding)*;
    };
    ($($statement:tt)*) => {
        #[cfg(kindred_mutants)]
        {
            $($statement)*;
        };
    };
}
