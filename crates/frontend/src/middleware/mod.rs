//! What wraps the services: routing, authorization, error details and the log of operator actions.

mod authz;
mod error_details;
pub(crate) mod operator_log;
pub mod router;
