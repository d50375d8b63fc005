//! Checkers for rate limits and load shedding (I17).

pub mod exempt_calls;
pub mod issued_tickets;
pub mod owner_budget;
pub mod retry_hints;
pub mod throttle_effects;
