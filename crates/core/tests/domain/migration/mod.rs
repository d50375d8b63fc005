//! Tests of account and slot migration.

mod account;
mod slots;
mod time_rebase;
