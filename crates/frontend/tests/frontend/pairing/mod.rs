//! Tests of the pairing service.

mod approve_stream;
mod codes;
mod location;
mod policy;
mod region_outage;
