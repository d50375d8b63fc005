//! A shard's replicated state machine: commands are authenticated, then applied; queries read the result.

pub mod apply;
pub mod authenticate;
pub mod command;
pub mod events;
pub mod invariants;
pub mod key_types;
pub mod memory;
pub mod outcome;
pub mod properties;
pub mod query;
pub mod state;

/// Names of release 0.2.0.
#[doc(hidden)]
pub mod admit {
    pub use super::authenticate::{
        AuthenticationContext as AdmissionContext, PendingAuthentication as PendingAdmission, authenticate as admit,
        examine,
    };
}
