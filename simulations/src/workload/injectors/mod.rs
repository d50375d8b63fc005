//! Faults and topology events that clients and operators inject.

mod abuse;
mod client_faults;
pub mod topology_events;
