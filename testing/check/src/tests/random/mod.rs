//! Tests the checkers on random valid histories and on single corruptions of them.
mod corruptions;
mod generator;
mod model;
mod tests;
