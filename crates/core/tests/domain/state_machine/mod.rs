//! Tests of authentication, queries and invariants, and the comparison with a reference model.

mod authentication;
mod invariants;
mod queries;
mod records;
mod reference;
