//! The built-in form of identity: the SPIFFE ID `spiffe://kindred/<trust domain>/<role>/<name>`.

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;

use crate::caller::{Caller, Role};

pub(super) const PREFIX: &str = "spiffe://kindred/";
/// Maximum length of a trust domain or name.
pub const PART_BYTES_MAX: usize = 64;

/// A role and a name within one trust domain.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The cluster's trust domain, which separates clusters that share a certificate authority.
    pub trust_domain: Arc<str>,
    /// The peer's role, which determines the methods it may call.
    pub role: Role,
    /// The name within the role. For a node, this is the node name.
    pub name: Arc<str>,
}

/// Why no identity could be read from a certificate.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoIdentity {
    /// The certificate is malformed.
    #[error("cannot parse the certificate: {0}")]
    Unreadable(String),
    /// The certificate does not have exactly one SPIFFE URI.
    #[error("the certificate has {0} SPIFFE URIs instead of one")]
    Count(usize),
    /// The URI does not have the expected form.
    #[error("`{0}` is not spiffe://kindred/<trust domain>/<node|gateway|operator|probe>/<name>")]
    Form(String),
}

impl Identity {
    /// Creates an identity. Returns `None` if `trust_domain` or `name` is empty, is longer than [`PART_BYTES_MAX`], or
    /// has characters outside `A-Z a-z 0-9 . _ -`.
    pub fn new(trust_domain: &str, role: Role, name: &str) -> Option<Self> {
        (is_valid_part(trust_domain) && is_valid_part(name)).then(|| Self {
            trust_domain: trust_domain.into(),
            role,
            name: name.into(),
        })
    }

    /// Parses a SPIFFE URI.
    pub fn parse(uri: &str) -> Result<Self, NoIdentity> {
        let parts: Vec<_> = uri.strip_prefix(PREFIX).unwrap_or_default().split('/').collect();
        let identity = match parts[..] {
            [trust_domain, role, name] => Role::from_name(role).and_then(|role| Self::new(trust_domain, role, name)),
            _ => None,
        };
        identity.ok_or_else(|| NoIdentity::Form(uri.chars().take(256).collect()))
    }

    /// Reads the identity from a certificate without verifying the certificate.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, NoIdentity> {
        let unreadable = |error: webpki::Error| NoIdentity::Unreadable(error.to_string());
        let certificate = webpki::EndEntityCert::try_from(certificate).map_err(unreadable)?;
        let uris: Vec<_> = certificate.valid_uri_names().filter(|uri| uri.starts_with("spiffe:")).collect();
        match uris[..] {
            [uri] => Self::parse(uri),
            _ => Err(NoIdentity::Count(uris.len())),
        }
    }

    /// Converts to the [`Caller`] that requests carry.
    pub fn caller(&self) -> Caller {
        Caller { role: self.role, name: self.name.clone() }
    }
}

pub(super) fn is_valid_part(part: &str) -> bool {
    part.len() <= PART_BYTES_MAX && super::names::is_word(part)
}

impl fmt::Display for Identity {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{PREFIX}{}/{}/{}", self.trust_domain, self.role.name(), self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn identity_round_trips() {
        for role in Role::ALL {
            let identity = Identity::new("prod.example", role, "eu-0").unwrap();
            assert_eq!(Identity::parse(&identity.to_string()), Ok(identity));
        }
    }

    #[test]
    fn malformed_uris_are_rejected() {
        let long = format!("spiffe://kindred/dev/node/{}", "a".repeat(PART_BYTES_MAX + 1));
        for uri in [
            "",
            "spiffe://kindred/dev/node",
            "spiffe://kindred/dev/node/",
            "spiffe://kindred//node/a",
            "spiffe://kindred/dev/root/a",
            "spiffe://kindred/dev/Node/a",
            "spiffe://kindred/dev/node/a/b",
            "spiffe://kindred/dev/node/a b",
            "spiffe://kindred/dev/node/ä",
            "spiffe://other/dev/node/a",
            "https://kindred/dev/node/a",
            &long,
        ] {
            assert!(Identity::parse(uri).is_err(), "{uri}");
        }
    }
}
