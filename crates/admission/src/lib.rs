//! Rate limits, adaptive concurrency and fair queues.

mod config;

pub use config::Config;
