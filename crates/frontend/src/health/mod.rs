//! Observes facts, counts how users fare, and merges both from all nodes. See `docs/design/health.md`.
//!
//! ```text
//!   calls, applied entries ─► counting ─► this node's counts ─► history ─► copies on two other nodes
//!                                                │                 │
//!   Status, Inspection, detector, guardrail ◄─ cluster ◄─ every node that answers
//! ```

pub(crate) mod cluster;
pub(crate) mod counting;
pub(crate) mod facts;
mod gateway_roster;
pub(crate) mod gateways;
pub(crate) mod history;
pub(crate) mod monitor;

/// The platform of the OpenID Connect provider's sessions. Each is one login to an app, so it gets no history, and
/// another like it is no sign of a lost session.
pub(crate) const OIDC_PLATFORM: &str = "oidc";
