//! Tests of the pairing service.

mod approve_stream;
mod codes;
mod region_outage;
