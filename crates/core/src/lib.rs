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
//! Start with [`model`], then read `command`, `state`, `apply`, `invariants`, `authenticate` and `query` in
//! [`state_machine`]. A link is applied in `state_machine/apply/account.rs`.
//!
//! - [`id`], [`limits`], [`env`](mod@env): identifiers, every bound, and the interfaces for time and randomness.
//! - [`code`], [`reconcile`]: pairing by typed code; comparing a client's view with the session set.
//! - [`account`]: permissions, audit trail, idle expiry, suspensions, export bundles and the digest chain.
//! - [`handoff`]: progress and stalls of a history transfer to a new session.
//! - [`crypto`]: signed encodings, signature verification, nonces and region keys.
//! - [`cluster`]: shard map, node registry, replica placement and membership planning.
//! - [`migration`]: moving accounts between regions and slots between shards.
//! - [`disaster_recovery`]: incarnations, and repair of state that a disaster recovery lost.

pub mod account;
pub mod cluster;
pub mod code;
pub mod crypto;
pub mod disaster_recovery;
pub mod env;
pub mod handoff;
pub mod id;
pub mod limits;
pub mod linking;
pub mod migration;
pub mod model;
#[cfg(kindred_mutants)]
pub mod mutants;
pub mod reconcile;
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
