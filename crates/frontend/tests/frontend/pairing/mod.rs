//! Tests of the pairing service.

mod approve_stream;
mod codes;
mod location;
mod region_outage;
