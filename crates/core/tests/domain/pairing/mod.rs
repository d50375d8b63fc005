//! Tests of tickets and typed codes.

mod code_authentication;
mod codes;
mod compact;
mod same_shard;
mod terms;
mod tickets;
mod unbound_codes;
