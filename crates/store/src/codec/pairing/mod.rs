//! Protobuf conversions for tickets and typed codes.

pub(crate) mod code;
mod terms;
pub(crate) mod ticket;
