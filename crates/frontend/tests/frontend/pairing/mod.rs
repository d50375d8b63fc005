//! Tests of the pairing service.

mod admission;
mod approve_stream;
mod codes;
mod location;
mod policy;
mod region_outage;
