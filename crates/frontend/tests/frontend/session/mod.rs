//! Tests of the session service.

mod activity;
mod lifetimes;
mod reconcile;
mod suspensions;
mod tokens;
mod validate_stream;
