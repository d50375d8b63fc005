mod envoy;
mod revocations;
mod sidecar;
mod tokens;
