//! The client's methods, one for each RPC.

pub(crate) mod account_recovery;
pub(crate) mod admin;
pub(crate) mod backup;
mod bootstrap;
pub(crate) mod calls;
mod codes;
pub(crate) mod events;
pub(crate) mod handoff;
pub(crate) mod lifecycle;
mod linking;
pub(crate) mod logins;
mod manage;
mod nodes;
mod nonces;
pub(crate) mod operator;
mod reconcile;
mod status;
mod trust;
