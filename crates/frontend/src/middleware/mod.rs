//! Tower layers around every service: authorization, deadlines and error details.

pub mod authz;
pub(crate) mod deadline;
pub mod error_details;
