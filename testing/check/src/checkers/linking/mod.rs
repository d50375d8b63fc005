//! Checkers for linking policies, their rollouts and incident mode (I15).

pub mod incident_unlink;
pub mod policy_versions;
pub mod rollback;
pub mod rollout_durability;
pub mod rollout_order;
