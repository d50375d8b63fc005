//! Certificate checks beyond chain validation: the peer must have a role and not be refused, and a server must be a
//! node. They run during the handshake, so a rejected peer receives a TLS alert.

use std::io;
use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{verify_server_cert_signed_by_trust_anchor, verify_server_name};
use rustls::crypto::{CryptoProvider, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, PeerIncompatible, RootCertStore,
    SignatureScheme,
};
use webpki::KeyUsage;

use super::names::Names;
use super::refusals::RefusalCheck;
use super::roles::Policy;

/// Why an otherwise valid certificate was rejected.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
struct IdentityError(String);

fn rejected(why: String) -> Error {
    Error::InvalidCertificate(CertificateError::Other(OtherError(Arc::new(IdentityError(why)))))
}

/// The cause of a failed handshake. rustls would print an [`IdentityError`] in its debug form.
pub(super) fn cause(error: &io::Error) -> String {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidCertificate(CertificateError::Other(other))) => other.0.to_string(),
        _ => error.to_string(),
    }
}

fn no_tls12() -> Error {
    Error::PeerIncompatible(PeerIncompatible::Tls12NotOffered)
}

/// Requires a client certificate that has a role. The frontend's authorization table checks the role.
#[derive(Debug)]
pub(super) struct ClientVerifier {
    pub(super) inner: Arc<dyn ClientCertVerifier>,
    pub(super) refusals: Arc<RefusalCheck>,
    pub(super) policy: Arc<Policy>,
}

impl ClientCertVerifier for ClientVerifier {
    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.inner.root_hint_subjects()
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.inner.verify_client_cert(end_entity, intermediates, now)?;
        Names::of(end_entity).and_then(|names| self.policy.caller(&names)).map_err(rejected)?;
        self.refusals.verify(end_entity, intermediates, KeyUsage::client_auth()).map_err(rejected)?;
        Ok(verified)
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.inner.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.inner.supported_verify_schemes()
    }
}

/// Requires the server to be a node. The host name counts only if the policy has no other way to tell.
#[derive(Debug)]
pub(super) struct NodeVerifier {
    pub(super) roots: Arc<RootCertStore>,
    pub(super) provider: Arc<CryptoProvider>,
    /// `None` when a node verifies its own files, which must load even while the cluster refuses them.
    pub(super) refusals: Option<Arc<RefusalCheck>>,
    pub(super) policy: Arc<Policy>,
}

impl ServerCertVerifier for NodeVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        host: &ServerName<'_>,
        _: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let algorithms = self.provider.signature_verification_algorithms.all;
        let parsed = ParsedCertificate::try_from(end_entity)?;
        verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, intermediates, now, algorithms)?;
        let names = Names::of(end_entity).map_err(rejected)?;
        self.policy.node(&names).map_err(rejected)?;
        if self.policy.verifies_host() && verify_server_name(&parsed, host).is_err() {
            return Err(rejected(format!(
                "the certificate for {names} does not name the host {}; if it is a node's, pass one of these names as \
                 --server-identity",
                host.to_str()
            )));
        }
        if let Some(refusals) = &self.refusals {
            refusals.verify(end_entity, intermediates, KeyUsage::server_auth()).map_err(rejected)?;
        }
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(no_tls12())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.provider.signature_verification_algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.provider.signature_verification_algorithms.supported_schemes()
    }
}
