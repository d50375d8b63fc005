//! Deterministic simulation of a Kindred cluster. It runs the production nodes and replaces only the network, disk,
//! clock and entropy. It must not use RocksDB, real sockets or real time.
//!
//! **Invariant:** a seed produces the same bytes in every process. One process runs one seed.
//!
//! Start with [`run`], which builds a [`world`] (nodes, disks and a network), drives a [`workload`] in it and
//! checks the history. [`scenarios`] describes what to run, and [`tool`] is the `sim` command line.
//!
//! # Where a fault is injected
//!
//! [`faults`] lists every fault, and [`workload::plan`] schedules them. The workload injects client faults itself. All
//! others go through [`world::World::inject`] in `world/fault_injection.rs`, and take effect here:
//!
//! | Fault | File |
//! |---|---|
//! | Message loss, delay, partitions, resets | `world/network.rs`, then `net/` |
//! | Crashes, failpoints, slow syncs | `world/node.rs`; disk failpoints in `world/observer.rs` |
//! | Power loss, torn writes, full disk, bit rot | [`kindred_store::simulated::SimEngine`] |
//! | Read errors | `world/read_faults.rs` |
//! | DNS failures | `world/dns_faults.rs` |
//! | Clock skew, drift and jumps | `clock.rs` |
//! | Permanent loss of a majority | `world/disaster_recovery.rs` |

#[cfg(not(tokio_unstable))]
compile_error!(
    "simulations need `--cfg tokio_unstable` to seed the runtime; an exported RUSTFLAGS overrides .cargo/config.toml"
);

pub mod clock;
pub mod faults;
pub mod mutants;
pub mod net;
mod panics;
pub mod run;
pub mod scenarios;
pub mod summary;
pub mod tool;
pub mod trace;
pub mod workload;
pub mod world;

/// An error that ends a simulated client or a run early.
pub type SimError = Box<dyn std::error::Error>;
