//! Tests of the pairing service.

mod admission;
mod approve_stream;
mod codes;
mod context;
mod early_link;
mod listing;
mod local_state;
mod location;
mod nonces;
mod policy;
mod region_outage;
