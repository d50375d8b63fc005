//! The names and keys by which a certificate can be refused.

use std::path::Path;

use kindred_core::cluster::trust::CertificateId;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::{Digest, unhex};
use kindred_core::limits::CERTIFICATE_ID_BYTES_MAX;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, TrustAnchor, UnixTime};
use webpki::{EndEntityCert, KeyUsage};
use x509_cert::der::asn1::AnyRef;
use x509_cert::der::{Encode as _, Tag};

use super::material::{self, Error};
use super::names::{Names, unreadable};
use super::pattern::Pattern;

/// Parses a SPIFFE ID, a DNS name, or `sha256:` and a key's fingerprint, whose bytes may be separated by colons.
pub fn parse_certificate_id(text: &str) -> Result<CertificateId, String> {
    if text.len() > CERTIFICATE_ID_BYTES_MAX {
        return Err(format!("the name is longer than {CERTIFICATE_ID_BYTES_MAX} bytes; use the certificate's key"));
    }
    let digest = |hex: &str| Digest::from_slice(&unhex(&hex.replace(':', ""))?);
    if let Some(hex) = text.trim().to_ascii_lowercase().strip_prefix(CertificateId::KEY_PREFIX) {
        return digest(hex)
            .map(CertificateId::of_key)
            .ok_or_else(|| "`sha256:` needs 64 hexadecimal digits".to_owned());
    }
    if text.contains(['*', '{']) {
        return Err("a pattern cannot be refused; give one whole name, or the certificate's key".to_owned());
    }
    Ok(CertificateId::new(text.parse::<Pattern>()?.to_string()))
}

/// The SHA-256 digest of the SubjectPublicKeyInfo of a DER certificate. It fails if a trust file could not hold it.
pub fn key_fingerprint(certificate: &[u8]) -> Result<Digest, String> {
    anchor_fingerprint(&webpki::anchor_from_trusted_cert(&certificate.into()).map_err(unreadable)?)
}

/// The [`key_fingerprint`] of the first certificate in a PEM file.
pub fn read_key_fingerprint(path: &Path) -> Result<Digest, Error> {
    let chain = material::certificates(&material::read(path)?, path)?;
    key_fingerprint(&chain[0]).map_err(|why| Error::File { path: path.to_owned(), why })
}

fn anchor_fingerprint(anchor: &TrustAnchor<'_>) -> Result<Digest, String> {
    // An anchor lacks the outer SEQUENCE, which other tools include.
    let key = AnyRef::new(Tag::Sequence, anchor.subject_public_key_info.as_ref()).and_then(|key| key.to_der());
    Ok(sha256(&[&key.map_err(unreadable)?]))
}

/// The leaf's names, and every key on its path to a trusted CA. rustls does not reveal the path that it verified, so
/// this repeats its search. Certificates that the peer sent but that are not on the path do not count.
pub(super) fn of_chain(
    leaf: &CertificateDer<'_>,
    intermediates: &[CertificateDer<'_>],
    roots: &RootCertStore,
    provider: &CryptoProvider,
    usage: KeyUsage,
) -> Result<Vec<CertificateId>, String> {
    let algorithms = provider.signature_verification_algorithms.all;
    let end_entity = EndEntityCert::try_from(leaf).map_err(unreadable)?;
    let path = end_entity.verify_for_usage(algorithms, &roots.roots, intermediates, UnixTime::now(), usage, None, None);
    let path = path.map_err(|error| format!("the certificate is not valid: {error}"))?;
    let mut keys = vec![key_fingerprint(leaf)?, anchor_fingerprint(path.anchor())?];
    for issuer in path.intermediate_certificates() {
        keys.push(key_fingerprint(&issuer.der())?);
    }
    Ok(Names::of(leaf)?.iter().map(CertificateId::new).chain(keys.into_iter().map(CertificateId::of_key)).collect())
}
