//! The node-to-node protocol, which multiplexes all shards over one stream per peer.

pub(crate) mod client;
pub(crate) mod frames;
pub(crate) mod server;
