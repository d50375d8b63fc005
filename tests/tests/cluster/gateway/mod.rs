mod dpop;
mod envoy;
mod nginx;
mod revocations;
pub mod sidecar;
mod tokens;
