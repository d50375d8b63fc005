mod revocations;
mod sidecar;
mod tokens;
