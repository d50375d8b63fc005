//! What the watches of accounts and tickets share: when they read.

pub(crate) mod freshness;
mod monitor_report;
pub(crate) mod subscription;
