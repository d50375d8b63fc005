//! Fault injection against real node processes. Both programs record every client call and check the history with
//! `kindred-check`: [`demo`] plays a fixed, narrated sequence and [`chaos`] a random one.
#![recursion_limit = "256"]

pub mod chaos;
pub mod demo;
mod failpoint;
mod harness;
