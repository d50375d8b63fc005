//! Linking policies, rollouts and incident mode.

mod rollouts;
