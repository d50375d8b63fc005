//! Tests of authentication, queries and invariants.

mod authentication;
mod invariants;
mod queries;
mod records;
