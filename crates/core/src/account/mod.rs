//! Account rules and records: permissions, activity, audit trail, events, account recovery and export.

pub mod access;
pub mod account_recovery;
pub mod activity;
pub mod audit;
pub mod bundle;
pub mod event_log;
pub mod join;
pub mod lifetime;
pub mod listing;
pub mod name;
pub mod permissions;
pub mod reregistration;
pub mod set_digest;
pub mod suspension;
