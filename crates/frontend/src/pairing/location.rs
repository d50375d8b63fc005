//! The requester's location as observed by a gateway, which replaces the one that the device claims.

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::limits::LABEL_BYTES_MAX;
use kindred_wire::caller::LOCATION_METADATA;
use kindred_wire::convert::Invalid;
use kindred_wire::status::Failure;
use tonic::metadata::MetadataMap;

pub(super) fn from_gateway(metadata: &MetadataMap, version: ClusterVersion) -> Result<Option<String>, Failure> {
    let Some(value) = metadata.get_bin(LOCATION_METADATA) else { return Ok(None) };
    let invalid = |expected: String| Failure::from(Invalid(LOCATION_METADATA)).expecting(expected);
    // An older leader would verify the proof against the gateway's location and report it as invalid.
    if version < ClusterVersion::GATEWAY_LOCATION {
        return Err(invalid("no value until an operator runs `kindred ctl upgrade finalize`".into()));
    }
    let bytes = value.to_bytes().ok().filter(|bytes| bytes.len() <= LABEL_BYTES_MAX);
    let location = bytes.and_then(|bytes| String::from_utf8(bytes.into()).ok());
    location.map(Some).ok_or_else(|| invalid(format!("at most {LABEL_BYTES_MAX} bytes of UTF-8")))
}
