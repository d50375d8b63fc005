mod account_migration;
mod nodes;
mod slot_migration;
