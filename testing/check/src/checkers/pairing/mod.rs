//! Checkers for tickets and approvals.

pub mod auth_epoch;
pub mod code_displacement;
pub mod code_limit;
pub mod deadlines;
pub mod held_tickets;
pub mod outcome_delivery;
pub mod settlement;
pub mod ticket_availability;
