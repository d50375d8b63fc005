//! Integration tests of the simulator. A full run replaces its process's clocks, so tests start it as a child process.
#![allow(clippy::unwrap_used, clippy::expect_used)]

mod cross_region;
mod determinism;
mod mutants;
mod recovery;
mod tool;
mod workload;
mod world;
