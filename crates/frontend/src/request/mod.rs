//! What every service does with a request: identify its principal, build a submission and reply.

pub(crate) mod listing;
pub(crate) mod principal;
pub(crate) mod reply;
pub(crate) mod submission;
