mod account_migration;
mod added_region;
mod directory;
mod health;
mod nodes;
mod remote_reads;
mod settings;
mod slot_migration;
