//! Tests that run all checkers on generated and fuzzed histories.

mod fuzz;
pub(crate) mod history_builder;
mod random;
