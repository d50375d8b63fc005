//! Account rules and records: permissions, activity, audit trail, events and account recovery.

pub mod access;
pub mod account_recovery;
pub mod activity;
pub mod audit;
pub mod event_log;
pub mod join;
pub mod lifetime;
pub mod name;
pub mod permissions;
pub mod reregistration;
pub mod set_digest;
pub mod suspension;
