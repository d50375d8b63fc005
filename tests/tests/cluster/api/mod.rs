mod admission;
pub mod backend;
mod errors;
mod handoff;
mod openssl;
mod python_client;
mod standard_tools;
mod watch_account;
