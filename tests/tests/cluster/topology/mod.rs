mod account_migration;
mod health;
mod nodes;
mod settings;
mod slot_migration;
