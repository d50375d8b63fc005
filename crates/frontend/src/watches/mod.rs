//! What the watches of accounts and tickets share: when they read, and the stream that carries many of them.

pub(crate) mod freshness;
mod monitor_report;
pub(crate) mod multiplex;
mod relay;
pub(crate) mod subscription;
