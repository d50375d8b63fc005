//! Account rules and records: permissions, activity, audit trail, suspensions and export.

pub mod activity;
pub mod audit;
pub mod bundle;
pub mod permissions;
pub mod set_digest;
pub mod suspension;
