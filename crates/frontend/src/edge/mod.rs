//! The `kindred.edge.v1` services: public keys, token signing, status lists and the revocation feed.

pub(crate) mod await_acks;
pub mod keys;
pub(crate) mod revocations;
pub mod signing;
pub(crate) mod status_lists;
