//! Account operations beyond the shared driver's link and unlink.

pub mod account_migration;
pub mod codes;
pub mod manage;
pub mod races;
pub mod tokens;
