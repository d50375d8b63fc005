mod dpop;
mod envoy;
mod lost_access;
mod nginx;
mod replicas;
mod revocations;
pub mod sidecar;
mod tokens;
