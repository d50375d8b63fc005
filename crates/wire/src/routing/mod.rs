//! Request routing shared by frontends and replicas: home regions, revocation subscribers and health.

pub mod account_routing;
pub mod health;
pub mod subscribers;
