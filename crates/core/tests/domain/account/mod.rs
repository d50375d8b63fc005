//! Tests of accounts and session sets.

mod account_recovery;
mod activity;
mod audit;
mod connections;
mod import;
mod manage;
mod permissions;
mod reconcile;
mod registration;
mod revocations;
mod session_set;
mod suspensions;
