//! The measured workloads.

pub(crate) mod link;
pub(crate) mod pairing;
pub(crate) mod revocation;
pub(crate) mod validate;
pub(crate) mod validate_stream;
pub(crate) mod watch;
