//! What wraps the services: routing, authorization, decoding, error details and the log of operator actions.

mod authz;
pub(crate) mod dispatch;
mod error_details;
pub(crate) mod operator_log;
pub mod router;
