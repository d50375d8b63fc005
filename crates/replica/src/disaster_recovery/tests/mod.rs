//! Recovery tests on synthetic data directories: an identity and logs with nothing applied.

mod accounts;
mod incarnations;
mod lost_shards;
mod new_region;
mod sources;
mod support;
