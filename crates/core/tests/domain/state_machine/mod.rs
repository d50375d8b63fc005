//! Tests of admission, queries and invariants, and the comparison with a reference model.

mod admission;
mod invariants;
mod queries;
mod records;
mod reference;
