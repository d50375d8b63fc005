mod account_recovery;
mod accounts;
mod dev;
mod import;
mod messages;
mod quickstart;
mod tutorial;
mod typed_code;
