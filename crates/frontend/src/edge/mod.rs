//! The `kindred.edge.v1` services: public keys, token signing, status lists and the revocation feed.

mod await_acks;
mod document;
pub(crate) mod feed_reads;
pub mod keys;
pub(crate) mod revocations;
pub mod signing;
mod status_lists;
