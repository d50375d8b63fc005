//! The gRPC and plain HTTP listeners, with their connection limits.

mod date_header;
pub(crate) mod grpc;
pub mod plaintext;
