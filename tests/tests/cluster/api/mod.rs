mod errors;
mod python_client;
mod watch_account;
