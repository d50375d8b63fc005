//! Loads the certificate, key and trust bundle from files and builds rustls configurations from them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{ClientConfig, RootCertStore, ServerConfig};

use super::identity::{Identity, NoIdentity};
use super::verify::{ClientVerifier, NodeVerifier};
use crate::caller::Role;

const FILE_BYTES_MAX: u64 = 1 << 20;

/// Paths of the three PEM files.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Files {
    /// The leaf certificate, followed by any intermediates.
    pub certificate: PathBuf,
    /// The leaf certificate's private key.
    pub key: PathBuf,
    /// The trusted CA certificates. They must cover both this process and its peers.
    pub trust: PathBuf,
}

/// Why the files cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A file is unreadable or has invalid contents.
    #[error("{}: {why}", path.display())]
    File {
        /// The offending file.
        path: PathBuf,
        /// The cause.
        why: String,
    },
    /// The certificate has no valid identity.
    #[error("{}: {why}", path.display())]
    Identity {
        /// The certificate file.
        path: PathBuf,
        /// The cause.
        why: NoIdentity,
    },
    /// The certificate and key do not match.
    #[error("{} and {}: {why}", certificate.display(), key.display())]
    Pair {
        /// The certificate file.
        certificate: PathBuf,
        /// The key file.
        key: PathBuf,
        /// The cause.
        why: rustls::Error,
    },
    /// The certificate does not verify against the trust bundle, so peers would reject it too.
    #[error("{} is not valid under {}: {why}", certificate.display(), trust.display())]
    Untrusted {
        /// The certificate file.
        certificate: PathBuf,
        /// The trust bundle.
        trust: PathBuf,
        /// The cause.
        why: rustls::Error,
    },
    /// A reloaded certificate has a different identity.
    #[error("{} changed identity from {before} to {now}; a reload must keep the identity", certificate.display())]
    Renamed {
        /// The certificate file.
        certificate: PathBuf,
        /// The identity in use.
        before: Identity,
        /// The identity in the new certificate.
        now: Identity,
    },
}

/// The raw file contents. Not `Debug`, because they include the private key.
#[derive(PartialEq, Eq)]
pub(super) struct FileContents {
    certificate: Vec<u8>,
    key: Vec<u8>,
    trust: Vec<u8>,
}

/// The identity and rustls configurations used for new connections.
pub(super) struct Material {
    pub(super) identity: Identity,
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
    pub(super) bytes: FileContents,
}

impl fmt::Debug for Material {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Material").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Files {
    pub(super) fn read(&self) -> Result<FileContents, Error> {
        let read = |path: &PathBuf| {
            let length = std::fs::metadata(path).map_err(|error| file_error(path, error))?.len();
            if length > FILE_BYTES_MAX {
                return Err(file_error(path, format!("file is {length} bytes; the limit is {FILE_BYTES_MAX}")));
            }
            std::fs::read(path).map_err(|error| file_error(path, error))
        };
        Ok(FileContents { certificate: read(&self.certificate)?, key: read(&self.key)?, trust: read(&self.trust)? })
    }

    /// Checks that the files are consistent and builds the configurations.
    pub(super) fn build(&self, bytes: FileContents) -> Result<Material, Error> {
        let chain = certificates(&bytes.certificate, &self.certificate)?;
        let Some(leaf) = chain.first() else {
            return Err(file_error(&self.certificate, "contains no PEM certificate"));
        };
        let identity = Identity::of(leaf).map_err(|why| Error::Identity { path: self.certificate.clone(), why })?;
        let mut roots = RootCertStore::empty();
        for certificate in certificates(&bytes.trust, &self.trust)? {
            roots.add(certificate).map_err(|error| file_error(&self.trust, error))?;
        }
        // Discard the parse error, which could quote the key.
        let key = PrivateKeyDer::from_pem_slice(&bytes.key)
            .map_err(|_| file_error(&self.key, "contains no PEM private key"))?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        let parts = ParsedFiles { chain, key, roots: Arc::new(roots), identity, provider };
        let verifier = self.client_verifier(&parts)?;
        let pair = |why| Error::Pair { certificate: self.certificate.clone(), key: self.key.clone(), why };
        let (server, client) = (parts.server(verifier).map_err(pair)?, parts.client().map_err(pair)?);
        Ok(Material { identity: parts.identity, server: Arc::new(server), client: Arc::new(client), bytes })
    }

    /// Builds the client certificate verifier. Fails if it would reject this process's own certificate.
    fn client_verifier(&self, parts: &ParsedFiles) -> Result<Arc<ClientVerifier>, Error> {
        let untrusted =
            |why| Error::Untrusted { certificate: self.certificate.clone(), trust: self.trust.clone(), why };
        let inner = WebPkiClientVerifier::builder_with_provider(parts.roots.clone(), parts.provider.clone()).build();
        let inner = inner.map_err(|error| untrusted(rustls::Error::General(error.to_string())))?;
        if let Some((leaf, intermediates)) = parts.chain.split_first() {
            inner.verify_client_cert(leaf, intermediates, UnixTime::now()).map_err(untrusted)?;
        }
        Ok(Arc::new(ClientVerifier { inner, trust_domain: parts.identity.trust_domain.clone() }))
    }

    /// Fails unless `identity` is that of the node `name`.
    pub fn for_node(&self, identity: &Identity, name: &str) -> Result<(), Error> {
        if identity.role == Role::Node && *identity.name == *name {
            return Ok(());
        }
        Err(file_error(&self.certificate, format!("certificate is for {identity}; this node needs …/node/{name}")))
    }
}

fn file_error(path: &Path, why: impl ToString) -> Error {
    Error::File { path: path.to_owned(), why: why.to_string() }
}

fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem).collect();
    let all = all.map_err(|error| file_error(path, format!("not PEM: {error}")))?;
    if all.is_empty() { Err(file_error(path, "contains no PEM certificate")) } else { Ok(all) }
}

/// The parsed file contents. Not `Debug`, because they include the private key.
struct ParsedFiles {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
    identity: Identity,
    provider: Arc<CryptoProvider>,
}

impl ParsedFiles {
    fn server(&self, verifier: Arc<ClientVerifier>) -> Result<ServerConfig, rustls::Error> {
        let mut server = ServerConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .with_client_cert_verifier(verifier)
            .with_single_cert(self.chain.clone(), self.key.clone_key())?;
        server.alpn_protocols = vec![b"h2".to_vec()];
        // Disable resumption: a resumed session would skip verification against a newer trust bundle.
        server.send_tls13_tickets = 0;
        server.session_storage = Arc::new(NoServerSessionStorage {});
        Ok(server)
    }

    fn client(&self) -> Result<ClientConfig, rustls::Error> {
        let (roots, provider) = (self.roots.clone(), self.provider.clone());
        let verifier =
            NodeVerifier { roots, provider: provider.clone(), trust_domain: self.identity.trust_domain.clone() };
        let mut client = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        client.resumption = Resumption::disabled();
        Ok(client)
    }
}
