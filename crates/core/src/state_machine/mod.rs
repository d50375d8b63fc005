//! A shard's replicated state machine: commands are authenticated, then applied; queries read the result.

pub mod apply;
pub mod authenticate;
pub mod command;
pub mod events;
pub mod memory;
pub mod properties;
pub mod query;
pub mod signed_request;
