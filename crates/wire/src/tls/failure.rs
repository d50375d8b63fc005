//! Finds the TLS failure behind an error, so that callers can choose their advice or tell a refusal from an outage.

use std::error::Error;
use std::io;

use rustls::{AlertDescription, CertificateError, InvalidMessage};

/// The alerts with which a peer refuses a certificate. `DecryptError` stands for a bad signature.
const ALERTS: [(AlertDescription, TlsFailure); 6] = [
    (AlertDescription::UnknownCA, TlsFailure::OwnIssuerUnknown),
    (AlertDescription::DecryptError, TlsFailure::OwnIssuerUnknown),
    (AlertDescription::CertificateExpired, TlsFailure::OwnCertificateInvalid),
    (AlertDescription::BadCertificate, TlsFailure::OwnCertificateInvalid),
    (AlertDescription::CertificateUnknown, TlsFailure::OwnIdentityRefused),
    (AlertDescription::CertificateRevoked, TlsFailure::OwnIdentityRefused),
];

/// Why a TLS connection failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TlsFailure {
    #[error("the peer does not use TLS")]
    NotTls,
    #[error("no trusted CA issued the peer's certificate")]
    PeerIssuerUnknown,
    #[error("the peer presents a CA's certificate as its own")]
    PeerCertificateIsCa,
    /// Any other fault, such as its dates or names.
    #[error("the peer's certificate is not valid")]
    PeerCertificateInvalid,
    #[error("the peer does not trust the CA of our certificate")]
    OwnIssuerUnknown,
    #[error("the peer finds our certificate expired or malformed")]
    OwnCertificateInvalid,
    /// The certificate is valid, but has no role there or is on the list of refused ones.
    #[error("the peer refuses our certificate")]
    OwnIdentityRefused,
}

impl TlsFailure {
    /// Searches `error` and its sources.
    pub fn of(error: &(dyn Error + 'static)) -> Option<Self> {
        if let Some(tls) = error.downcast_ref() {
            return Self::of_rustls(tls);
        }
        if let Some(HandshakeError { cause, .. }) = error.downcast_ref() {
            return Self::of(cause);
        }
        let Some(io) = error.downcast_ref::<io::Error>() else { return Self::of(error.source()?) };
        // The source of an `io::Error` skips the error that it wraps.
        let wrapped = io.get_ref()?;
        Self::of(wrapped).or_else(|| Self::of_alert_message(&wrapped.to_string()))
    }

    fn of_rustls(error: &rustls::Error) -> Option<Self> {
        match error {
            rustls::Error::InvalidMessage(InvalidMessage::InvalidContentType) => Some(Self::NotTls),
            rustls::Error::InvalidCertificate(cause) => Some(Self::of_certificate(cause)),
            rustls::Error::AlertReceived(alert) => ALERTS.iter().find(|row| row.0 == *alert).map(|row| row.1),
            _ => None,
        }
    }

    fn of_certificate(error: &CertificateError) -> Self {
        match error {
            CertificateError::UnknownIssuer | CertificateError::BadSignature => Self::PeerIssuerUnknown,
            CertificateError::Other(other) if other.0.downcast_ref() == Some(&webpki::Error::CaUsedAsEndEntity) => {
                Self::PeerCertificateIsCa
            }
            _ => Self::PeerCertificateInvalid,
        }
    }

    /// In TLS 1.3, a client gets the server's alert after its own handshake has ended. By then h2 reads the stream, and
    /// it keeps only the message of an I/O error.
    fn of_alert_message(message: &str) -> Option<Self> {
        ALERTS.iter().find(|row| rustls::Error::AlertReceived(row.0).to_string() == message).map(|row| row.1)
    }

    /// Whether a running peer and this process do not trust each other. A peer's expired certificate is an outage.
    pub fn is_distrust(self) -> bool {
        !matches!(self, Self::NotTls | Self::PeerCertificateIsCa | Self::PeerCertificateInvalid)
    }
}

/// A failed handshake with a node. Its message includes the cause, so it has no source.
#[derive(Debug, thiserror::Error)]
#[error("TLS handshake with {address} failed: {}", super::verify::cause(cause))]
pub(super) struct HandshakeError {
    pub(super) address: String,
    pub(super) cause: io::Error,
}
