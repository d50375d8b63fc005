//! Invitations, and the exchange in which a new machine redeems one.
//!
//! ```text
//!   new machine                      inviting agent
//!        │ ── the invitation's id ─────────► │   in the clear; the agent closes the connection if it is not open
//!        │ ◄═══ mutual TLS 1.3 ════════════► │   each side proves that it has the invitation's secret
//!        │ ── JoinRequest ─────────────────► │   the agent binds the invitation to this machine, and admits it
//!        │ ◄─ Admission, or a refusal ────── │
//!        │ ── an acknowledgement ──────────► │   once the files are on disk; the agent deletes the invitation
//! ```

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use anyhow::{Context as _, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_core::crypto::canonical::sha256;
use kindred_core::id::hex;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer};
use rustls::server::WebPkiClientVerifier;
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio_rustls::{TlsAcceptor, TlsConnector, TlsStream};

use super::bundle::Bundle;
use super::files;
use super::layout::Layout;
use super::limits::JOIN_MESSAGE_BYTES_MAX;

const PREFIX: &str = "kindred-invitation-";
const CHECKSUM_BYTES: usize = 4;
const SERVER_NAME: &str = "invitation.kindred.invalid";
/// Precedes the seed in the PKCS #8 form of an Ed25519 key (RFC 8410, section 7).
const ED25519_PKCS8_PREFIX: [u8; 16] = [0x30, 0x2e, 2, 1, 0, 0x30, 5, 6, 3, 0x2b, 0x65, 0x70, 4, 0x22, 4, 0x20];

/// It is a secret, so it does not implement `Debug`.
#[derive(Clone, PartialEq, Serialize, Deserialize)]
pub struct Invitation {
    pub address: SocketAddr,
    pub secret: [u8; 32],
}

/// What the inviting machine stores.
#[derive(Serialize, Deserialize)]
pub struct OpenInvitation {
    pub invitation: Invitation,
    pub created_s: u64,
    pub lifetime_s: u64,
    /// The region of a machine that names none.
    pub region: String,
    /// The [`JoinRequest::digest`] of the machine that has begun to use it.
    pub claimed_by: Option<String>,
}

#[derive(Serialize, Deserialize)]
pub struct JoinRequest {
    pub name: String,
    pub region: Option<String>,
    /// The address of its node's client API.
    pub address: SocketAddr,
    pub public_key: Vec<u8>,
    /// Known only to the holder of the private key, which may thus repeat its request.
    pub retry_secret: String,
    pub now_s: u64,
    /// The highest cluster version that its program supports.
    pub supports: u32,
}

#[derive(Serialize, Deserialize)]
pub struct Admission {
    pub bundle: Bundle,
    pub region: String,
    /// The name, CA certificate and client address of every machine, including the new one.
    pub machines: Vec<(String, Vec<u8>, String)>,
    pub peers: BTreeMap<String, String>,
}

/// A refusal has an exit code and a message.
pub type JoinReply = Result<Admission, (u8, String)>;

impl JoinRequest {
    pub fn digest(&self) -> String {
        hex(&sha256(&[self.name.as_bytes(), b"/", self.retry_secret.as_bytes(), b"/", &self.public_key]).0)
    }
}

impl Invitation {
    pub fn id(&self) -> [u8; 32] {
        sha256(&[b"kindred/invitation/id", &self.secret]).0
    }

    pub fn path(&self, layout: &Layout) -> PathBuf {
        layout.invitations().join(format!("{}.json", hex(&self.id())))
    }

    pub fn encode(&self) -> String {
        let body = [&self.secret, self.address.to_string().as_bytes()].concat();
        format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode([&sha256(&[&body]).0[..CHECKSUM_BYTES], &body].concat()))
    }

    /// Accepts the line breaks and quotes that copying adds, and the command in front of it.
    pub fn parse(text: &str) -> anyhow::Result<Self> {
        let decode = || {
            let text: String = text.chars().filter(|c| c.is_ascii_alphanumeric() || "-_".contains(*c)).collect();
            let bytes = URL_SAFE_NO_PAD.decode(text.split_once(PREFIX)?.1).ok()?;
            let (checksum, body) = bytes.split_at_checked(CHECKSUM_BYTES)?;
            let (secret, address) = body.split_first_chunk()?;
            let address = std::str::from_utf8(address).ok()?.parse().ok()?;
            sha256(&[body]).0.starts_with(checksum).then_some(Self { address, secret: *secret })
        };
        decode().context("the invitation is incomplete or mistyped; copy all of it from `kindred setup invite`")
    }

    /// Both sides present this certificate, and trust no other.
    fn identity(&self) -> anyhow::Result<(CertificateDer<'static>, PrivatePkcs8KeyDer<'static>, Arc<RootCertStore>)> {
        let key = PrivatePkcs8KeyDer::from([&ED25519_PKCS8_PREFIX[..], &self.secret].concat());
        let pair = rcgen::KeyPair::from_pkcs8_der_and_sign_algo(&key, &rcgen::PKCS_ED25519)?;
        let mut params = rcgen::CertificateParams::new([SERVER_NAME.to_owned()])?;
        params.distinguished_name.push(rcgen::DnType::CommonName, SERVER_NAME);
        params.not_before = time::OffsetDateTime::UNIX_EPOCH;
        let certificate = params.self_signed(&pair)?.der().clone();
        let mut roots = RootCertStore::empty();
        roots.add(certificate.clone())?;
        Ok((certificate, key, Arc::new(roots)))
    }

    pub async fn connect(&self, mut tcp: TcpStream) -> anyhow::Result<Channel> {
        let (certificate, key, roots) = self.identity()?;
        let config = ClientConfig::builder_with_provider(rustls::crypto::ring::default_provider().into())
            .with_protocol_versions(&[&TLS13])?
            .with_root_certificates(roots)
            .with_client_auth_cert(vec![certificate], key.into())?;
        tcp.write_all(&self.id()).await?;
        Ok(Channel(TlsConnector::from(Arc::new(config)).connect(SERVER_NAME.try_into()?, tcp).await?.into()))
    }

    /// The caller has read the id.
    pub async fn accept(&self, tcp: TcpStream) -> anyhow::Result<Channel> {
        let (certificate, key, roots) = self.identity()?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let config = ServerConfig::builder_with_provider(provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(WebPkiClientVerifier::builder_with_provider(roots, provider).build()?)
            .with_single_cert(vec![certificate], key.into())?;
        Ok(Channel(TlsAcceptor::from(Arc::new(config)).accept(tcp).await?.into()))
    }
}

impl OpenInvitation {
    /// Returns the open invitations, and deletes the expired ones.
    pub fn list(layout: &Layout, now_s: u64) -> anyhow::Result<Vec<Self>> {
        let directory = layout.invitations();
        let mut open = Vec::new();
        for entry in directory.read_dir().map_err(|error| files::explain("read", &directory, error))? {
            let path = entry?.path();
            if path.extension().is_some_and(|extension| extension == "json")
                && let Some(stored) = files::read_json::<Self>(&path)?
            {
                // The distance, so that a clock that is set back ends an invitation too.
                match now_s.abs_diff(stored.created_s) < stored.lifetime_s {
                    true => open.push(stored),
                    false => files::remove(&path)?,
                }
            }
        }
        Ok(open)
    }
}

/// Carries JSON messages, each after its length.
pub struct Channel(TlsStream<TcpStream>);

impl Channel {
    pub async fn send(&mut self, message: &impl Serialize) -> anyhow::Result<()> {
        let bytes = serde_json::to_vec(message)?;
        self.0.write_u32(bytes.len().try_into()?).await?;
        self.0.write_all(&bytes).await?;
        Ok(self.0.flush().await?)
    }

    pub async fn receive<T: DeserializeOwned>(&mut self) -> anyhow::Result<T> {
        let length = self.0.read_u32().await?;
        ensure!(length <= JOIN_MESSAGE_BYTES_MAX, "a message is larger than {JOIN_MESSAGE_BYTES_MAX} bytes");
        let mut bytes = vec![0; length as usize];
        self.0.read_exact(&mut bytes).await?;
        serde_json::from_slice(&bytes).ok().context("a message is malformed; install the same release on both machines")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_survives_copying_but_no_damage() {
        for (seed, address) in (0..20).zip(["10.0.0.1:7403", "[fd00::1]:7403"].into_iter().cycle()) {
            let invitation = Invitation { address: address.parse().unwrap(), secret: sha256(&[&[seed]]).0 };
            let text = invitation.encode();
            for at in 0..text.len() {
                let (head, tail) = text.split_at(at);
                assert!(Invitation::parse(&format!("kindred setup join “{head}\r\n {tail}”")).unwrap() == invitation);
                assert!(Invitation::parse(head).is_err());
                let other = if tail.starts_with('A') { 'B' } else { 'A' };
                assert!(Invitation::parse(&format!("{head}{other}{}", &tail[1..])).is_err());
            }
        }
    }

    #[tokio::test]
    async fn only_holders_of_the_secret_get_a_channel() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        for (secret, is_right) in [([1; 32], true), ([2; 32], false)] {
            let server = async {
                let (mut tcp, _) = listener.accept().await.unwrap();
                tcp.read_exact(&mut [0; 32]).await.unwrap();
                Invitation { address, secret: [1; 32] }.accept(tcp).await
            };
            let client = async { Invitation { address, secret }.connect(TcpStream::connect(address).await?).await };
            let (server, client) = tokio::join!(server, client);
            assert_eq!([server.is_ok(), client.is_ok()], [is_right; 2]);
        }
    }
}
