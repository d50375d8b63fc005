//! Tests of the public gRPC API.

mod errors;
mod python_client;
mod watch_account;
