//! Tests of the session service.

mod activity;
mod reconcile;
mod suspensions;
mod tokens;
mod validate_stream;
