//! What all layers share: openraft's type configuration and runtime, the binary encoding and the Raft timings.

pub mod codec;
pub mod runtime;
pub(crate) mod timings;
pub mod types;
