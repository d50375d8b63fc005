//! Tests of node changes, account migration and slot migration.

mod account_migration;
mod nodes;
mod slot_migration;
