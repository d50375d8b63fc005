//! Retries, nonces and batching beneath the RPCs.

pub(crate) mod approval_batcher;
pub(crate) mod nodes;
pub(crate) mod nonces;
pub(crate) mod retries;
pub(crate) mod stream_failures;
