//! The client's methods, one for each RPC.

pub(crate) mod admin;
pub(crate) mod calls;
pub(crate) mod codes;
pub(crate) mod manage;
pub(crate) mod nodes;
pub(crate) mod operator;
pub(crate) mod reconcile;
