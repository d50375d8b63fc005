//! Why a proof was refused, and how to say so in HTTP.

use http::StatusCode;

use super::ALGORITHMS;

/// Why a request was refused before or despite its token's verdict. The device always keeps its credentials.
///
/// The messages contain nothing from the request, and no character that needs escaping in a header or in JSON.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// The token came as a bearer token, and the verifier requires DPoP.
    #[error("bearer tokens are not accepted; send Authorization: DPoP TOKEN and a proof in the DPoP header")]
    Required,
    /// There is no `DPoP` header.
    #[error("the DPoP header is missing; send a proof signed with the device key")]
    Missing,
    /// There are several `DPoP` headers.
    #[error("the request has more than one DPoP proof; send exactly one")]
    Repeated,
    /// The proof is too long or not a JWT, or has a wrong or missing field. The text says which.
    #[error("the DPoP proof is malformed: {0}")]
    Malformed(&'static str),
    /// The signature does not verify with the proof's own key.
    #[error("the DPoP proof's signature is wrong; sign with the key in its jwk, and for ES256 send r and s, not DER")]
    Signature,
    /// `htm` is not the request's method.
    #[error("the DPoP proof is for another method; set htm to the method of the request")]
    Method,
    /// `htu` is not the request's URL.
    #[error("the DPoP proof is for another URL; set htu to the request's URL, or configure the server's public origin")]
    Url,
    /// `ath` is missing or not the hash of the request's token.
    #[error("the DPoP proof is not for this token; set ath to the token's SHA-256 hash in base64url")]
    TokenHash,
    /// Without nonces: `iat` is too far from the verifier's clock, or older than its replay cache.
    #[error("the DPoP proof's iat is over 60 s off or before the server's start; check the clock and sign again")]
    IssuedAt,
    /// The proof has no nonce.
    #[error("the DPoP proof has no nonce; sign a new proof with the nonce in the DPoP-Nonce header")]
    NonceMissing,
    /// The nonce has expired.
    #[error("the DPoP nonce has expired; sign a new proof with the nonce in the DPoP-Nonce header")]
    NonceStale,
    /// The nonce was not issued under this verifier's key. Expected after a restart. If it persists, a load balancer is
    /// spreading a device's requests over replicas that do not share a key.
    #[error("the DPoP nonce is from another server; sign a new proof with the nonce in the DPoP-Nonce header")]
    NonceUnknown,
    /// A proof with this key and `jti` was already accepted.
    #[error("the DPoP proof was already used; sign a new proof with a new jti for every request")]
    Replayed,
    /// The replay cache is full of proofs that are too recent to drop.
    #[error("too many DPoP proofs arrived in a short time; keep the credentials and retry with a new proof")]
    Overloaded,
}

impl Error {
    /// Whether the device should repeat the request with [`super::Verifier::nonce`], which the response must carry.
    pub fn needs_nonce(self) -> bool {
        matches!(self, Self::NonceMissing | Self::NonceStale | Self::NonceUnknown)
    }

    /// A stable name for logs, metrics and the sidecar's `reason`.
    pub fn name(self) -> &'static str {
        match self {
            Self::Required => "DPOP_REQUIRED",
            Self::Missing => "DPOP_MISSING",
            Self::Repeated => "DPOP_REPEATED",
            Self::Malformed(_) => "DPOP_MALFORMED",
            Self::Signature => "DPOP_SIGNATURE",
            Self::Method => "DPOP_METHOD",
            Self::Url => "DPOP_URL",
            Self::TokenHash => "DPOP_TOKEN_HASH",
            Self::IssuedAt => "DPOP_ISSUED_AT",
            Self::NonceMissing => "DPOP_NONCE_MISSING",
            Self::NonceStale => "DPOP_NONCE_STALE",
            Self::NonceUnknown => "DPOP_NONCE_UNKNOWN",
            Self::Replayed => "DPOP_REPLAYED",
            Self::Overloaded => "DPOP_OVERLOADED",
        }
    }

    /// The HTTP status: 503 for [`Self::Overloaded`], otherwise 401.
    pub fn status(self) -> StatusCode {
        if self == Self::Overloaded { StatusCode::SERVICE_UNAVAILABLE } else { StatusCode::UNAUTHORIZED }
    }

    /// The `WWW-Authenticate` header of a 401 (RFC 9449 §7.1 and §9).
    pub fn challenge(self) -> String {
        self.challenge_with(&self.to_string())
    }

    /// Like [`Self::challenge`], with the description from [`super::Verifier::explain`].
    pub fn challenge_with(self, description: &str) -> String {
        let code = match self {
            Self::Required => "invalid_token",
            _ if self.needs_nonce() => "use_dpop_nonce",
            _ => "invalid_dpop_proof",
        };
        format!("DPoP error=\"{code}\", error_description=\"{description}\", algs=\"{ALGORITHMS}\"")
    }
}
