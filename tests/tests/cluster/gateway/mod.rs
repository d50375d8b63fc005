mod dpop;
mod envoy;
mod lost_access;
mod nginx;
mod revocations;
pub mod sidecar;
mod tokens;
