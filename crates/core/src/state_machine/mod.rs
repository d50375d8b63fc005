//! A shard's replicated state machine: commands are admitted, then applied; queries read the result.

pub mod admit;
pub mod apply;
pub mod command;
pub mod events;
pub mod invariants;
pub mod key_types;
pub mod memory;
pub mod outcome;
pub mod query;
pub mod state;
