//! The names in a leaf certificate, and the rules that a leaf must meet (X509-SVID §5.2).

use std::fmt;
use std::sync::Arc;

use rustls::pki_types::CertificateDer;
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::oid::AssociatedOid as _;
use x509_cert::der::{self, Decode as _, Tag, TagNumber, Tagged as _};
use x509_cert::ext::pkix::KeyUsage;

use super::identity::{self, Identity, PREFIX};

pub(super) const SCHEME: &str = "spiffe://";
/// Maximum length of a SPIFFE ID (SPIFFE-ID §2.3), and of a pattern.
pub const SPIFFE_ID_BYTES_MAX: usize = 2_048;
/// The last segment of the built-in identity that all nodes may share.
const SHARED_NODE: &str = "shared-node";
/// Limits on the names that a message quotes.
const SHOWN_NAMES_MAX: usize = 8;
const SHOWN_CHARS_MAX: usize = 256;

/// The built-in SPIFFE ID of a certificate that every node of `trust_domain` may use.
pub fn shared_node_id(trust_domain: &str) -> String {
    format!("{PREFIX}{trust_domain}/{SHARED_NODE}")
}

/// The subject alternative names that can identify a certificate's holder.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Names {
    pub(super) spiffe_id: Option<String>,
    /// In lowercase. A wildcard name keeps its `*`.
    pub(super) dns: Vec<String>,
}

impl Names {
    /// Reads the names without verifying the chain. Fails if the certificate may not authenticate anything.
    pub(super) fn of(certificate: &CertificateDer<'_>) -> Result<Self, String> {
        let parsed = webpki::EndEntityCert::try_from(certificate).map_err(unreadable)?;
        let uris: Vec<_> = parsed.valid_uri_names().collect();
        let is_spiffe = |uri: &&str| uri.split(':').next().is_some_and(|scheme| scheme.eq_ignore_ascii_case("spiffe"));
        let spiffe_id = uris.iter().copied().find(is_spiffe).map(str::to_owned);
        let dns = parsed.valid_dns_names().map(|name| name.trim_end_matches('.').to_ascii_lowercase()).collect();
        let names = Self { spiffe_id, dns };
        // The built-in form is unambiguous, so it may have other URIs beside it.
        let rivals = uris.iter().copied().filter(|uri| is_spiffe(uri) || names.built_in().is_none());
        if names.spiffe_id.is_some() && rivals.count() > 1 {
            return Err(format!("the certificate has several URIs ({}); a SPIFFE ID must be the only one", list(uris)));
        }
        if names.iter().next().is_none() {
            return Err("the certificate has no SPIFFE ID or DNS name among its subject alternative names; \
                        its common name is not used"
                .to_owned());
        }
        names.check(key_usage(certificate).map_err(unreadable)?)?;
        Ok(names)
    }

    /// Path validation has the remaining rule, that the leaf is not a CA.
    fn check(&self, usage: Option<KeyUsage>) -> Result<(), String> {
        // These rules protect nothing in the built-in form, and certificates in use may not follow them.
        if self.built_in().is_some() {
            return Ok(());
        }
        if usage.as_ref().is_some_and(|usage| usage.key_cert_sign() || usage.crl_sign()) {
            return Err(format!(
                "the certificate for {self} has the key usage keyCertSign or cRLSign; use a leaf certificate"
            ));
        }
        if usage.is_some_and(|usage| !usage.digital_signature()) {
            return Err(format!("the certificate for {self} lacks the key usage digitalSignature; reissue it"));
        }
        let Some(id) = &self.spiffe_id else { return Ok(()) };
        let checked = split_spiffe_id(id).and_then(|(_, path)| path.split('/').try_for_each(check_segment));
        checked.map_err(|why| format!("the certificate's SPIFFE ID {} is invalid: {why}", list([id.as_str()])))
    }

    /// The SPIFFE ID, if any, and then the DNS names.
    pub(super) fn iter(&self) -> impl Iterator<Item = &str> {
        self.spiffe_id.iter().chain(&self.dns).map(String::as_str)
    }

    /// The identity, if the SPIFFE ID has the built-in form. A shared node certificate has an empty name.
    pub(super) fn built_in(&self) -> Option<Identity> {
        let id = self.spiffe_id.as_deref()?;
        match id.strip_prefix(PREFIX)?.split_once('/')? {
            (domain, SHARED_NODE) if identity::is_valid_part(domain) => {
                Some(Identity { trust_domain: domain.into(), role: crate::caller::Role::Node, name: Arc::from("") })
            }
            _ => Identity::parse(id).ok(),
        }
    }
}

impl fmt::Display for Names {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&list(self.iter()))
    }
}

/// Formats names from a certificate for a message: escaped, and limited in number and length.
pub(super) fn list<'a>(names: impl IntoIterator<Item = &'a str>) -> String {
    let mut names = names.into_iter();
    let escape = |name: &str| name.escape_default().take(SHOWN_CHARS_MAX).collect::<String>();
    let shown = Vec::from_iter(names.by_ref().take(SHOWN_NAMES_MAX).map(escape)).join(", ");
    match names.count() {
        0 => shown,
        more => format!("{shown} and {more} more"),
    }
}

/// Splits a SPIFFE ID into its trust domain, which is checked, and its path without the leading slash.
pub(super) fn split_spiffe_id(id: &str) -> Result<(&str, &str), String> {
    if id.len() > SPIFFE_ID_BYTES_MAX {
        return Err(format!("it is longer than {SPIFFE_ID_BYTES_MAX} bytes"));
    }
    let rest = id.strip_prefix(SCHEME).ok_or("it must start with spiffe://")?;
    let (domain, path) = rest.split_once('/').unwrap_or((rest, ""));
    if !is_word(domain) || domain.bytes().any(|byte| byte.is_ascii_uppercase()) {
        return Err("the trust domain must consist of a-z 0-9 . _ -".to_owned());
    }
    if path.is_empty() {
        return Err("it needs a path after the trust domain".to_owned());
    }
    Ok((domain, path))
}

pub(super) fn check_segment(segment: &str) -> Result<(), String> {
    if !is_word(segment) || matches!(segment, "." | "..") {
        return Err("each path segment must consist of A-Z a-z 0-9 . _ - and must not be `.` or `..`".to_owned());
    }
    Ok(())
}

pub(super) fn is_word(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || matches!(byte, b'.' | b'_' | b'-'))
}

pub(super) fn unreadable(error: impl fmt::Display) -> String {
    format!("cannot parse the certificate: {error}")
}

/// Decodes only this extension, because `x509_cert::Certificate` rejects some certificates that TLS accepts, such as
/// those with a long serial number.
fn key_usage(certificate: &[u8]) -> der::Result<Option<KeyUsage>> {
    const EXTENSIONS: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber::N3 };
    let Some(signed) = Vec::<AnyRef<'_>>::from_der(certificate)?.first().copied() else { return Ok(None) };
    let fields: Vec<AnyRef<'_>> = signed.decode_as()?;
    let Some(extensions) = fields.iter().copied().find(|field| field.tag() == EXTENSIONS) else { return Ok(None) };
    for extension in Vec::<Vec<AnyRef<'_>>>::from_der(extensions.value())? {
        if let [id, .., value] = extension[..]
            && id.value() == KeyUsage::OID.as_bytes()
        {
            return KeyUsage::from_der(value.value()).map(Some);
        }
    }
    Ok(None)
}
