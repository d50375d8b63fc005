//! Request routing shared by frontends and replicas: home regions, revocation subscribers and bulk reads.

pub mod account_routing;
pub mod bulk_throttle;
pub mod subscribers;
