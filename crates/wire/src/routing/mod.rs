//! Request routing shared by frontends and replicas: home regions, revocation subscribers, bulk reads and health.

pub mod account_routing;
pub mod bulk_throttle;
pub mod health;
pub mod subscribers;
