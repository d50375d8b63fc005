//! `kindred gateway` in front of a real node. Each test has its own node, and as many gateways as it needs.

pub mod browser;
mod failover;
mod http_rules;
mod nonces;
mod outages;
mod ownership;
mod reads;
pub mod site;
