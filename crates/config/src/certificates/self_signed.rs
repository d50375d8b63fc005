//! A self-signed server certificate for one IP address, which `kindred dev --lan` presents to phones.
//!
//! It is no CA, so a device that trusts it trusts its key for nothing but this address.

use std::net::IpAddr;
use std::path::{Path, PathBuf};

use kindred_wire::tls::read_key_pair;
use rcgen::{CertificateParams, ExtendedKeyUsagePurpose, IsCa, KeyPair, KeyUsagePurpose, SanType};
use sha2::{Digest as _, Sha256};
use time::{Duration, OffsetDateTime};
use x509_cert::Certificate;
use x509_cert::der::Decode as _;
use x509_cert::ext::pkix::SubjectAltName;
use x509_cert::ext::pkix::name::GeneralName;

use super::{CERTIFICATE_DAYS, name, write_atomically};

/// A certificate with less time left is replaced, so that it does not expire while it is served.
const RENEWAL_DAYS: i64 = 30;

// Apple's platforms refuse a server certificate that is valid for more than 825 days, even if the user trusts it.
const _: () = assert!(RENEWAL_DAYS < CERTIFICATE_DAYS && CERTIFICATE_DAYS < 825);

/// The PEM files of a certificate.
#[derive(Debug)]
pub struct SelfSigned {
    pub certificate: PathBuf,
    pub key: PathBuf,
    /// SHA-256 of the certificate, as colon-separated hexadecimal bytes.
    pub fingerprint: String,
}

impl SelfSigned {
    /// Keeps the certificate in `dir` if it can still serve `address`, because phones have accepted it. Otherwise
    /// issues a new one.
    pub fn load_or_issue(dir: &Path, address: IpAddr, wall_ms: u64) -> anyhow::Result<Self> {
        let now = OffsetDateTime::from_unix_timestamp(i64::try_from(wall_ms / 1_000)?)?;
        let certificate = dir.join("certificate.pem");
        let key = dir.join("key.pem");
        let der = match load(&certificate, &key, address, now) {
            Some(der) => der,
            None => issue(&certificate, &key, address, now)?,
        };
        let bytes: Vec<_> = Sha256::digest(der).iter().map(|byte| format!("{byte:02X}")).collect();
        Ok(Self { certificate, key, fingerprint: bytes.join(":") })
    }
}

/// Returns the certificate in DER, unless it is unreadable, for another address or key, or about to expire.
fn load(certificate: &Path, key: &Path, address: IpAddr, now: OffsetDateTime) -> Option<Vec<u8>> {
    let (chain, key) = read_key_pair(certificate, key).ok()?;
    let der = chain.first()?.to_vec();
    let fields = Certificate::from_der(&der).ok()?.tbs_certificate;
    let (_, SubjectAltName(names)) = fields.get().ok()??;
    let octets = match address {
        IpAddr::V4(address) => address.octets().to_vec(),
        IpAddr::V6(address) => address.octets().to_vec(),
    };
    let has_address = names.iter().any(|name| matches!(name, GeneralName::IpAddress(ip) if ip.as_bytes() == octets));
    let public_key = fields.subject_public_key_info.subject_public_key.raw_bytes();
    let has_key = KeyPair::try_from(&key).ok()?.public_key_raw() == public_key;
    let [from, until] = [fields.validity.not_before, fields.validity.not_after]
        .map(|time| OffsetDateTime::UNIX_EPOCH + time.to_unix_duration());
    (has_address && has_key && from <= now && now + Duration::days(RENEWAL_DAYS) <= until).then_some(der)
}

fn issue(certificate: &Path, key: &Path, address: IpAddr, now: OffsetDateTime) -> anyhow::Result<Vec<u8>> {
    let mut params = CertificateParams::default();
    params.distinguished_name = name(&format!("kindred dev at {address}"));
    params.subject_alt_names = vec![SanType::IpAddress(address)];
    params.is_ca = IsCa::ExplicitNoCa;
    params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    // The phone's clock may be behind.
    (params.not_before, params.not_after) = (now - Duration::days(1), now + Duration::days(CERTIFICATE_DAYS));
    let pair = KeyPair::generate()?;
    let issued = params.self_signed(&pair)?;
    write_atomically(key, &pair.serialize_pem(), 0o600)?;
    write_atomically(certificate, &issued.pem(), 0o644)?;
    Ok(issued.der().to_vec())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use x509_cert::ext::pkix::{BasicConstraints, ExtendedKeyUsage};

    use super::*;

    fn on_day(dir: &Path, address: &str, day: u64) -> SelfSigned {
        SelfSigned::load_or_issue(dir, address.parse().unwrap(), (20_000 + day) * 86_400_000).unwrap()
    }

    #[test]
    fn certificate_is_a_server_leaf_with_a_private_key_file() {
        let dir = tempfile::tempdir().unwrap();
        let issued = on_day(dir.path(), "192.168.1.20", 0);
        assert_eq!(issued.key.metadata().unwrap().permissions().mode() & 0o777, 0o600);
        let (chain, _) = read_key_pair(&issued.certificate, &issued.key).unwrap();
        let fields = Certificate::from_der(&chain[0]).unwrap().tbs_certificate;
        assert!(!fields.get::<BasicConstraints>().unwrap().unwrap().1.ca);
        let (_, ExtendedKeyUsage(purposes)) = fields.get().unwrap().unwrap();
        assert_eq!(purposes.iter().map(ToString::to_string).collect::<Vec<_>>(), ["1.3.6.1.5.5.7.3.1"]);
    }

    #[test]
    fn certificate_is_kept_until_the_address_changes_or_it_nears_expiry() {
        let dir = tempfile::tempdir().unwrap();
        let mut previous = on_day(dir.path(), "192.168.1.20", 0).fingerprint;
        for (address, day, is_kept) in [
            ("192.168.1.20", 335, true),
            ("192.168.1.20", 336, false),
            ("192.168.1.21", 336, false),
            ("fd00::21", 336, false),
            ("fd00::21", 337, true),
            // The clock was set back.
            ("fd00::21", 300, false),
        ] {
            let current = on_day(dir.path(), address, day).fingerprint;
            assert_eq!(current == previous, is_kept, "{address} on day {day}");
            previous = current;
        }
    }

    #[test]
    fn damaged_or_mismatched_files_are_replaced() {
        let dir = tempfile::tempdir().unwrap();
        let other_key = KeyPair::generate().unwrap().serialize_pem();
        for (file, text) in [("key.pem", other_key.as_str()), ("key.pem", ""), ("certificate.pem", "damaged")] {
            let before = on_day(dir.path(), "10.0.0.2", 0).fingerprint;
            std::fs::write(dir.path().join(file), text).unwrap();
            assert_ne!(on_day(dir.path(), "10.0.0.2", 0).fingerprint, before, "{file}");
        }
    }
}
