//! Operator control over new links: the versioned policy, its staged rollouts and incident mode.
//!
//! **Invariant:** nothing here changes a session set. A policy only restricts new tickets (I15).

pub mod terms;
