//! Connections to peers. The protocol multiplexes all shards over one stream per peer; [`crate::peer_service`] answers.

pub(crate) mod client;
pub(crate) mod direct_addresses;
pub(crate) mod frames;
pub(crate) mod inquiry;
pub(crate) mod peer_clock;
pub(crate) mod reports;
mod round_trip;
