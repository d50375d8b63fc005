//! Protobuf conversions for tickets and typed codes.

pub(crate) mod code;
pub(crate) mod ticket;
