//! Checkers for locks, suspensions, refusals and retried requests.

pub mod idempotency;
pub mod locks;
pub mod refusals;
pub mod suspensions;
