//! What every service does with a request: identify its principal, check its proof, build a submission and reply.

pub(crate) mod principal;
pub(crate) mod proofs;
pub(crate) mod reply;
pub(crate) mod submission;
