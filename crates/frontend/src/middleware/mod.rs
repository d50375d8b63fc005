//! What wraps the services: authorization, deadlines, error details and the log of operator actions.

pub mod authz;
pub(crate) mod deadline;
pub mod error_details;
pub(crate) mod operator_log;
