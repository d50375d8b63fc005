//! Checkers for the contents and versions of an account's session set.

pub mod duplicates;
pub mod durability;
pub mod heartbeats;
pub mod linearizability;
pub mod siblings;
pub mod staleness;
pub mod tombstones;
pub mod versions;
pub mod watch_silence;
pub mod watches;
