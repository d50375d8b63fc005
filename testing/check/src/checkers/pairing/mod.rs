//! Checkers for tickets and approvals.

pub mod auth_epoch;
pub mod deadlines;
pub mod key_binding;
pub mod ticket_availability;
pub mod ticket_states;
