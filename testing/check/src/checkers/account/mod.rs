//! Checkers for the quarantine, suspensions, refusals and retried requests.

pub mod idempotency;
pub mod quarantine;
pub mod refusals;
pub mod suspensions;
