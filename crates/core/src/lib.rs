//! The domain of Kindred: types, limits, and `apply`, a pure function of (state, entry).
//!
//! ```text
//!   Submission ─admit(view, …)→ Envelope ─┐ batched by the leader into an Entry
//!                                         ▼
//!   View ─────► apply(view, entry, log_index, region) ──► Applied { changes, replies, touched, time_ms, effects }
//!    ▲                                                        │
//!    └──────────────── written with the applied index ◄───────┘ changes
//!    └─► answer(view, …, query) ──► Answer
//! ```
//!
//! Owns: what a session set is and what may happen to it. Must not know: clocks, sockets, disks, Raft, protobuf,
//! async. **Invariant:** no iteration over hash maps, no randomness, no time but the entry's.
//!
//! Reading order: [`model`], [`command`], [`state`], [`mod@apply`], [`invariants`], [`mod@admit`], [`query`]. What is signed
//! is in [`canonical`], [`arguments`] and [`nonce`], what people type and compare in [`code`]; who may do what in [`rules`], and what
//! was done beside links and sign-outs in [`past`]; every bound in [`limits`]. The keys of the regions are in [`region_keys`] and [`ticket_keys`], who is still there in [`presence`]. Nodes
//! are in [`registry`], who votes in a shard in [`placement`], and how it comes to that in [`membership`]. What a recovery changes is in [`incarnation`], and who comes back after it in
//! [`recall`]. What is done while an account's home does not answer is in [`suspension`]. How views are compared is in [`reconcile`], how accounts come and go as a whole in [`bundle`], and how
//! their homes move in [`moving`], their slots in [`transfer`].

pub mod admit;
pub mod apply;
pub mod arguments;
pub mod bundle;
pub mod canonical;
mod clocks;
pub mod code;
pub mod command;
pub mod digest;
pub mod env;
pub mod id;
pub mod incarnation;
pub mod invariants;
pub mod limits;
pub mod map;
pub mod membership;
pub mod memory;
pub mod model;
pub mod moving;
#[cfg(kindred_mutants)]
pub mod mutants;
pub mod nonce;
pub mod past;
pub mod placement;
pub mod presence;
pub mod query;
pub mod recall;
pub mod reconcile;
pub mod region_keys;
pub mod registry;
pub mod rules;
pub mod signatures;
pub mod slots;
pub mod state;
pub mod suspension;
pub mod ticket_keys;
pub mod transfer;
