//! Tests of TLS, operator authorization and secret handling.

mod operators;
mod secrets;
mod tls;
