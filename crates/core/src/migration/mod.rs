//! Moving an account to another home region or cluster, and slots to another shard.

pub mod account;
pub mod bundle;
pub mod export;
pub mod history;
pub mod slots;
pub(crate) mod time_rebase;
