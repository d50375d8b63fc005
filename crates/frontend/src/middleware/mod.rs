//! What wraps the services: routing, authorization, deadlines, error details and the log of operator actions.

mod authz;
pub(crate) mod deadline;
mod error_details;
pub(crate) mod operator_log;
pub mod router;
