//! Account operations beyond the shared driver's link and unlink.

pub mod account_migration;
pub mod codes;
pub mod forgery;
pub mod inspection;
pub mod joins;
pub mod life_cycle;
pub mod long_histories;
pub mod manage;
pub mod pins;
pub mod races;
pub mod registration;
pub mod request_context;
mod side_account;
pub mod single_attempts;
pub mod succession;
pub mod ticket_setting;
pub mod tokens;
