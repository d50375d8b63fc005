//! The requester's location as observed by a gateway, which replaces the one that the device claims.

use kindred_core::limits::LABEL_BYTES_MAX;
use kindred_wire::caller::LOCATION_METADATA;
use kindred_wire::convert::Invalid;
use kindred_wire::status::Failure;
use tonic::metadata::MetadataMap;

pub(super) fn from_gateway(metadata: &MetadataMap) -> Result<Option<String>, Failure> {
    let Some(value) = metadata.get_bin(LOCATION_METADATA) else { return Ok(None) };
    let bytes = value.to_bytes().ok().filter(|bytes| bytes.len() <= LABEL_BYTES_MAX);
    let location = bytes.and_then(|bytes| String::from_utf8(bytes.into()).ok());
    location.map(Some).ok_or_else(|| {
        Failure::from(Invalid(LOCATION_METADATA)).expecting(format!("at most {LABEL_BYTES_MAX} bytes of UTF-8"))
    })
}
