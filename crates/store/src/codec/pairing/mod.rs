//! Protobuf conversions for tickets and typed codes.

pub(crate) mod code;
mod receipt;
mod replies;
mod terms;
pub(crate) mod ticket;
