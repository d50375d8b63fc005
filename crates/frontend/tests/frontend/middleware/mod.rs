//! Tests of authorization and error details.

mod authz;
mod error_details;
