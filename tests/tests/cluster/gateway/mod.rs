//! Tests of tokens, the revocation feed and the sidecar.

mod revocations;
mod sidecar;
mod tokens;
