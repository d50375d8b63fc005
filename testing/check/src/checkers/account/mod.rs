//! Checkers for locks, suspensions, refusals and retried requests.

pub mod idempotency;
pub mod locks;
pub mod permissions;
pub mod refusals;
pub mod registration;
pub mod suspensions;
