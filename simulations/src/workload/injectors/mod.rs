//! Faults and topology events that clients and operators inject.

mod abuse;
mod client_faults;
mod stranger_codes;
pub mod topology_events;
