//! A public HTTP document for token verifiers.

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    pub body: String,
    pub media_type: &'static str,
    /// The `Cache-Control` value (RFC 9111).
    pub cache_control: &'static str,
    /// The entity tag, a hash of the body.
    pub etag: String,
}

impl Document {
    pub(crate) fn new(body: String, media_type: &'static str, cache_control: &'static str) -> Self {
        let digest = kindred_core::crypto::canonical::sha256(&[body.as_bytes()]);
        Self { etag: kindred_core::id::hex(&digest.0[..16]), body, media_type, cache_control }
    }
}
