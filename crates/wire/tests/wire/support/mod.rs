//! Valid and invalid certificates for tests.
#![allow(dead_code, clippy::unwrap_used)]

use std::path::{Path, PathBuf};

use kindred_wire::tls::Files;
use rcgen::{BasicConstraints, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair, SanType};

pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    params: CertificateParams,
    pub pem: String,
}

fn authority_params(name: &str) -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params
}

/// Makes a certificate expire this many seconds from now.
pub fn expires_in(seconds: i64) -> impl Fn(&mut CertificateParams) + Copy {
    let now = std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() as i64;
    move |params| params.not_after = time::OffsetDateTime::from_unix_timestamp(now + seconds).unwrap()
}

impl Authority {
    pub fn new(name: &str) -> Self {
        let params = authority_params(name);
        let pair = KeyPair::generate().unwrap();
        let pem = params.self_signed(&pair).unwrap().pem();
        Self { issuer: Issuer::new(params.clone(), pair), params, pem }
    }

    /// Returns another certificate for the same name and key, as when a CA is renewed.
    pub fn reissue(&self, change: impl FnOnce(&mut CertificateParams)) -> String {
        let mut params = self.params.clone();
        change(&mut params);
        params.self_signed(self.issuer.key()).unwrap().pem()
    }

    pub fn intermediate(&self, change: impl FnOnce(&mut CertificateParams)) -> Self {
        let mut params = authority_params("intermediate");
        let pair = KeyPair::generate().unwrap();
        change(&mut params);
        let pem = params.signed_by(&pair, &self.issuer).unwrap().pem();
        Self { issuer: Issuer::new(params.clone(), pair), params, pem }
    }

    /// Issues a certificate with these URI SANs.
    pub fn issue(&self, uris: &[&str]) -> CertAndKey {
        self.issue_with(uris, |_| {})
    }

    pub fn issue_with(&self, uris: &[&str], change: impl FnOnce(&mut CertificateParams)) -> CertAndKey {
        let mut params = CertificateParams::default();
        params.subject_alt_names = uris.iter().map(|uri| SanType::URI((*uri).try_into().unwrap())).collect();
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth, ExtendedKeyUsagePurpose::ServerAuth];
        change(&mut params);
        let pair = KeyPair::generate().unwrap();
        CertAndKey { pem: params.signed_by(&pair, &self.issuer).unwrap().pem(), key: pair.serialize_pem() }
    }
}

#[derive(Clone)]
pub struct CertAndKey {
    pub pem: String,
    pub key: String,
}

/// A temporary directory with one peer's TLS files.
pub struct TlsDir(tempfile::TempDir);

impl TlsDir {
    pub fn new(cert: &CertAndKey, trust: &str) -> Self {
        let dir = Self(tempfile::tempdir().unwrap());
        dir.write(cert, trust);
        dir
    }

    pub fn write(&self, cert: &CertAndKey, trust: &str) {
        for (name, text) in [("cert", &cert.pem), ("key", &cert.key), ("trust", &trust.to_owned())] {
            std::fs::write(self.path().join(name), text).unwrap();
        }
    }

    pub fn path(&self) -> &Path {
        self.0.path()
    }

    pub fn files(&self) -> Files {
        let of = |name: &str| -> PathBuf { self.path().join(name) };
        Files { certificate: of("cert"), key: of("key"), trust: of("trust") }
    }
}
