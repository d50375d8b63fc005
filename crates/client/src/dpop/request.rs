//! The parts of an HTTP request that a check reads.

use http::HeaderMap;
use http::header::AUTHORIZATION;

use super::PROOF_HEADER;

/// How a token was presented in the `Authorization` header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Scheme {
    /// Alone (RFC 6750). A `DPoP` header beside it is ignored.
    Bearer,
    /// With a proof (RFC 9449 §7.1).
    Dpop,
}

/// Splits the value of an `Authorization` header into scheme and token; `None` for any other scheme or no token.
pub fn parse_authorization(value: &str) -> Option<(Scheme, &str)> {
    let (name, token) = value.split_once(' ')?;
    let schemes = [("bearer", Scheme::Bearer), ("dpop", Scheme::Dpop)];
    let (_, scheme) = schemes.into_iter().find(|(known, _)| name.eq_ignore_ascii_case(known))?;
    Some((scheme, token.trim())).filter(|(_, token)| !token.is_empty())
}

/// A request that carries a token. It does not implement `Debug`, because the token is a credential.
#[derive(Clone)]
pub struct Request<'a> {
    /// The HTTP method, such as `POST`.
    pub method: &'a str,
    /// The absolute URL that the device requested, before any proxy rewrote it. The query is ignored. With
    /// [`super::Options::origins`], the path is enough. [`super::request_url`] builds it from its parts.
    pub url: &'a str,
    /// The scheme of the `Authorization` header.
    pub scheme: Scheme,
    /// The token, without the scheme.
    pub token: &'a str,
    /// The values of all `DPoP` headers.
    pub proofs: Vec<&'a str>,
}

impl<'a> Request<'a> {
    /// Reads the token and the proofs from `headers`. Returns `None` unless there is exactly one `Authorization` header
    /// and it has a token: of two, a service behind the gateway might use the unchecked one.
    pub fn from_headers(method: &'a str, url: &'a str, headers: &'a HeaderMap) -> Option<Self> {
        let mut values = headers.get_all(AUTHORIZATION).iter();
        let only = values.next().filter(|_| values.next().is_none())?;
        let (scheme, token) = parse_authorization(only.to_str().ok()?)?;
        let proofs = headers.get_all(PROOF_HEADER).iter().map(|value| value.to_str().unwrap_or_default()).collect();
        Some(Self { method, url, scheme, token, proofs })
    }
}
