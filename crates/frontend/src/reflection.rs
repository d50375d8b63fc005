//! gRPC server reflection, for nodes and the sidecar.

use kindred_wire::calls::REQUEST_BYTES_MAX;
use tonic::codec::CompressionEncoding::Gzip;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};

pub(crate) const SERVICE_NAMES: [&str; 2] =
    ["grpc.reflection.v1.ServerReflection", "grpc.reflection.v1alpha.ServerReflection"];

/// What every server has besides its own API. Tools need `google.rpc` to print the details of an error.
const STANDARD_DESCRIPTORS: [&[u8]; 4] = [
    tonic_health::pb::FILE_DESCRIPTOR_SET,
    tonic_types::pb::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1::FILE_DESCRIPTOR_SET,
    tonic_reflection::pb::v1alpha::FILE_DESCRIPTOR_SET,
];

/// Serves reflection for the encoded `FileDescriptorSet` in `descriptors` and for the health service, which the caller
/// must add. Both protocol versions are served, because Python's client speaks only v1alpha.
pub fn reflection_routes(descriptors: &[u8]) -> Routes {
    build(descriptors).unwrap_or_else(|error| {
        tracing::error!(%error, "gRPC reflection is disabled: cannot read the file descriptors");
        Routes::default()
    })
}

fn build(descriptors: &[u8]) -> Result<Routes, Error> {
    let builder = || {
        let own = Builder::configure().register_encoded_file_descriptor_set(descriptors);
        STANDARD_DESCRIPTORS.into_iter().fold(own, Builder::register_encoded_file_descriptor_set)
    };
    let v1 = builder().build_v1()?.accept_compressed(Gzip).max_decoding_message_size(REQUEST_BYTES_MAX);
    let v1alpha = builder().build_v1alpha()?.accept_compressed(Gzip).max_decoding_message_size(REQUEST_BYTES_MAX);
    Ok(Routes::new(v1).add_service(v1alpha))
}
