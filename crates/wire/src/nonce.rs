//! Carries server nonces in the metadata of a successful reply and in the details of NONCE_STALE.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::model::Rejection;
use tonic::metadata::{MetadataMap, MetadataValue};
use tonic::{Response, Status};

use crate::reason::Reason;
use crate::status::{Failure, NONCE, metadata};

/// Reply metadata key for the nonce to use in the next proof for the same account or ticket.
pub const METADATA: &str = "kindred-nonce-bin";

/// Builds a NONCE_STALE failure that carries the nonce to sign instead.
pub fn stale(fresh: &[u8]) -> Failure {
    Failure::from(&Rejection::NonceStale { nonce: fresh.to_vec() })
}

/// Builds a reply that carries the nonce `next`, unless it is empty.
pub fn reply<T>(message: T, next: &[u8]) -> Response<T> {
    let mut response = Response::new(message);
    if !next.is_empty() {
        response.metadata_mut().insert_bin(METADATA, MetadataValue::from_bytes(next));
    }
    response
}

/// Extracts the nonce from reply metadata.
pub fn from_reply(metadata: &MetadataMap) -> Option<Vec<u8>> {
    Some(metadata.get_bin(METADATA)?.to_bytes().ok()?.to_vec())
}

/// Extracts the nonce from a NONCE_STALE status. Returns `None` for any other status.
pub fn from_status(status: &Status) -> Option<Vec<u8>> {
    if Reason::of(status) != Some(Reason::NonceStale) {
        return None;
    }
    URL_SAFE_NO_PAD.decode(metadata(status).get(NONCE)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nonce_round_trips_in_reply_and_status() {
        let nonce: Vec<u8> = (230..=253).collect();
        assert_eq!(from_reply(reply((), &nonce).metadata()), Some(nonce.clone()));
        assert_eq!(from_reply(reply((), &[]).metadata()), None);
        assert_eq!(from_status(&stale(&nonce).into()), Some(nonce));
        assert_eq!(from_status(&Failure::new(Reason::ProofInvalid).with("nonce", "AAAA").into()), None);
    }
}
