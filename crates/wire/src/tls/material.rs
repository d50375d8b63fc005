//! Loads the certificate, key and trust bundle from files and builds rustls configurations from them.

use std::fmt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use kindred_core::cluster::trust::CertificateId;
use rustls::client::Resumption;
use rustls::client::danger::ServerCertVerifier as _;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, UnixTime};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, RootCertStore, ServerConfig};

use super::failure::TlsFailure;
use super::identity::{Identity, NoIdentity};
use super::names::Names;
use super::refusals::{DialledNodes, RefusalCheck};
use super::roles::{LocalProcess, Policy, Roles};
use super::validity::{self, Validity};
use super::verify::{ClientVerifier, NodeVerifier};
use crate::caller::Role;
use crate::text;

const FILE_BYTES_MAX: u64 = 1 << 20;
/// How often the files are read again while they keep changing.
const REREADS_MAX: usize = 3;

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
    #[error("{} is not valid under {}: {}", certificate.display(), trust.display(), explain(why))]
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

/// Restates the common verification errors with readable dates and a next step.
fn explain(error: &rustls::Error) -> String {
    let rustls::Error::InvalidCertificate(cause) = error else { return error.to_string() };
    match cause {
        CertificateError::ExpiredContext { not_after, .. } => {
            format!("the certificate or an intermediate {}", validity::expired(not_after.as_secs()))
        }
        CertificateError::NotValidYetContext { not_before, .. } => {
            format!("the certificate or an intermediate {}", validity::not_valid_yet(not_before.as_secs()))
        }
        CertificateError::InvalidPurposeContext { .. } => {
            format!("{cause}; reissue it with the extended key usage clientAuth, and for a node also serverAuth")
        }
        _ if TlsFailure::of(error) == Some(TlsFailure::PeerCertificateIsCa) => {
            "it is a CA certificate; the file must start with a leaf certificate (basic constraint CA:FALSE)".to_owned()
        }
        CertificateError::UnknownIssuer | CertificateError::BadSignature => format!(
            "no trusted CA issued the certificate ({cause}); add its CA to the trust file, or append the missing \
             intermediates to the certificate file"
        ),
        _ => error.to_string(),
    }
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
    pub(super) names: Names,
    /// The names and keys of this process's own chain.
    pub(super) ids: Vec<CertificateId>,
    pub(super) refusals: Arc<RefusalCheck>,
    pub(super) nodes: DialledNodes,
    pub(super) policy: Arc<Policy>,
    pub(super) server: Arc<ServerConfig>,
    pub(super) client: Arc<ClientConfig>,
    pub(super) validity: Validity,
    pub(super) bytes: FileContents,
}

impl fmt::Debug for Material {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Material").field("identity", &self.identity).finish_non_exhaustive()
    }
}

impl Files {
    /// The files of a `kubernetes.io/tls` secret that is mounted at `directory`: tls.crt, tls.key and ca.crt.
    pub fn in_directory(directory: &Path) -> Self {
        let [certificate, key, trust] = ["tls.crt", "tls.key", "ca.crt"].map(|name| directory.join(name));
        Self { certificate, key, trust }
    }

    /// Reads until two passes agree, because Kubernetes may swap the directory's symbolic link between two files.
    pub(super) fn read(&self) -> Result<FileContents, Error> {
        let mut last = self.read_once();
        for _ in 0..REREADS_MAX {
            let next = self.read_once();
            if next.as_ref().ok() == last.as_ref().ok() {
                break;
            }
            last = next;
        }
        last
    }

    fn read_once(&self) -> Result<FileContents, Error> {
        Ok(FileContents { certificate: read(&self.certificate)?, key: read(&self.key)?, trust: read(&self.trust)? })
    }

    /// Checks that the files are consistent and builds the configurations. A reload passes what is in use as `before`.
    pub(super) fn build(
        &self,
        bytes: FileContents,
        roles: &Roles,
        process: &LocalProcess,
        before: Option<&Material>,
    ) -> Result<Material, Error> {
        let chain = certificates(&bytes.certificate, &self.certificate)?;
        let Some(leaf) = chain.first() else {
            return Err(file_error(&self.certificate, "contains no PEM certificate"));
        };
        if matches!(process, LocalProcess::BuiltIn) {
            Identity::of(leaf).map_err(|why| Error::Identity { path: self.certificate.clone(), why })?;
        }
        let names = Names::of(leaf).map_err(|why| file_error(&self.certificate, why))?;
        before.map_or(Ok(()), |before| self.check_not_renamed(&before.names, &names))?;
        let trust_domain = before.and_then(|before| before.policy.trust_domain.clone());
        let policy = Arc::new(Policy::new((roles, process), &names, trust_domain));
        let identity = self.identify(&names, &policy, process)?;
        let mut roots = RootCertStore::empty();
        let authorities = certificates(&bytes.trust, &self.trust)?;
        for certificate in &authorities {
            roots.add(certificate.clone()).map_err(|error| file_error(&self.trust, error))?;
        }
        let key = private_key(&bytes.key, &self.key)?;
        let provider = Arc::new(rustls::crypto::ring::default_provider());
        if provider.key_provider.load_private_key(key.clone_key()).is_err() {
            let supported = "use RSA with 2048 to 4096 bits, ECDSA with P-256 or P-384, or Ed25519";
            return Err(file_error(&self.key, format!("the private key is malformed or not supported; {supported}")));
        }
        let roots = Arc::new(roots);
        let refused = before.map(|before| before.refusals.refused.clone()).unwrap_or_default();
        let refusals = Arc::new(RefusalCheck { refused, roots: roots.clone(), provider: provider.clone() });
        let parts = ParsedFiles { chain, key, roots, policy, provider, refusals };
        let now = UnixTime::now();
        let verifier = self.verify(&parts, identity.role, now)?;
        let validity = Validity::of(&parts.chain, &authorities, self, &parts.provider, now);
        // A process starts with a CA that is not valid, but never exchanges a valid one for it.
        match before {
            Some(before) if before.validity.check(now.as_secs()).is_ok() => validity.check(now.as_secs())?,
            _ => validity.check_below_ca(now.as_secs())?,
        }
        let pair = |why| Error::Pair { certificate: self.certificate.clone(), key: self.key.clone(), why };
        let server = parts.server(verifier).map_err(pair)?;
        let client = parts.client().map_err(pair)?;
        let server = Arc::new(server);
        let client = Arc::new(client);
        let ParsedFiles { chain, policy, refusals, .. } = parts;
        let ids =
            refusals.ids(&chain, webpki::KeyUsage::client_auth()).map_err(|why| file_error(&self.certificate, why))?;
        let nodes = before.map(|before| before.nodes.clone()).unwrap_or_default();
        Ok(Material { identity, names, ids, refusals, nodes, policy, server, client, validity, bytes })
    }

    /// A change to or from a shared or mapped certificate is not a change of identity.
    fn check_not_renamed(&self, before: &Names, now: &Names) -> Result<(), Error> {
        let named = |names: &Names| names.built_in().filter(|identity| !identity.name.is_empty());
        match (named(before), named(now)) {
            (Some(before), Some(now)) if before != now => {
                Err(Error::Renamed { certificate: self.certificate.clone(), before, now })
            }
            _ => Ok(()),
        }
    }

    /// This process's identity. A node's certificate must have the node role, and its name unless it is shared.
    fn identify(&self, names: &Names, policy: &Policy, process: &LocalProcess) -> Result<Identity, Error> {
        let trust_domain = policy.trust_domain.clone().unwrap_or_default();
        let LocalProcess::Node(name) = process else {
            return Ok(names.built_in().unwrap_or(Identity { trust_domain, role: Role::Gateway, name: Arc::from("") }));
        };
        let caller = policy.caller(names).map_err(|why| file_error(&self.certificate, why))?;
        if caller.role != Role::Node || !caller.may_act_as(name) {
            let role = caller.role.name();
            let found = &caller.name;
            let why = format!("certificate is for {names}, which is {role} `{found}`; this node needs …/node/{name}");
            return Err(file_error(&self.certificate, format!("{why}, or a match in tls.roles.node")));
        }
        Ok(Identity { trust_domain, role: caller.role, name: caller.name })
    }

    /// Verifies this process's own chain as its peers will, and returns the verifier of client certificates.
    fn verify(&self, parts: &ParsedFiles, role: Role, now: UnixTime) -> Result<Arc<ClientVerifier>, Error> {
        let untrusted =
            |why| Error::Untrusted { certificate: self.certificate.clone(), trust: self.trust.clone(), why };
        let inner = WebPkiClientVerifier::builder_with_provider(parts.roots.clone(), parts.provider.clone()).build();
        let inner = inner.map_err(|error| untrusted(rustls::Error::General(error.to_string())))?;
        if let Some((leaf, intermediates)) = parts.chain.split_first() {
            inner.verify_client_cert(leaf, intermediates, now).map_err(untrusted)?;
            if role == Role::Node {
                let any_host = super::server_name("");
                parts
                    .node_verifier(None)
                    .verify_server_cert(leaf, intermediates, &any_host, &[], now)
                    .map_err(untrusted)?;
            }
        }
        Ok(Arc::new(ClientVerifier { inner, refusals: parts.refusals.clone(), policy: parts.policy.clone() }))
    }

    /// Fails unless `identity` is that of the node `name`, or of all nodes.
    pub fn for_node(&self, identity: &Identity, name: &str) -> Result<(), Error> {
        if identity.role == Role::Node && identity.caller().may_act_as(name) {
            return Ok(());
        }
        Err(file_error(&self.certificate, format!("certificate is for {identity}; this node needs …/node/{name}")))
    }
}

/// Reads a certificate chain and a private key from PEM files, for a server outside the cluster's trust domain.
pub fn read_key_pair(
    certificate: &Path,
    key: &Path,
) -> Result<(Vec<CertificateDer<'static>>, PrivateKeyDer<'static>), Error> {
    let chain = read(certificate)?;
    // A file that has both could be renewed between two reads.
    let key_pem = if key == certificate { chain.clone() } else { read(key)? };
    Ok((certificates(&chain, certificate)?, private_key(&key_pem, key)?))
}

pub(super) fn read(path: &Path) -> Result<Vec<u8>, Error> {
    let length = std::fs::metadata(path).map_err(|error| file_error(path, error))?.len();
    if length > FILE_BYTES_MAX {
        return Err(file_error(path, format!("file is {length} bytes; the limit is {FILE_BYTES_MAX}")));
    }
    std::fs::read(path).map_err(|error| file_error(path, error))
}

fn private_key(pem: &[u8], path: &Path) -> Result<PrivateKeyDer<'static>, Error> {
    // Discard the parse error, which could quote the key.
    PrivateKeyDer::from_pem_slice(pem_text(pem, path)?.as_bytes())
        .map_err(|_| file_error(path, "contains no PEM private key, or only an encrypted one"))
}

fn file_error(path: &Path, why: impl ToString) -> Error {
    Error::File { path: path.to_owned(), why: why.to_string() }
}

/// Fails for a section that does not start its line, which the parser would silently skip.
fn pem_text(bytes: &[u8], path: &Path) -> Result<String, Error> {
    // A chain or a bundle is often several files joined together, each with its own byte-order mark.
    let text = text::decode_lossy(bytes).map_err(|why| file_error(path, why))?.replace('\u{feff}', "");
    match text.lines().position(|line| line.rfind("-----BEGIN").is_some_and(|column| column > 0)) {
        Some(index) => {
            let line = index + 1;
            Err(file_error(path, format!("line {line} has something before `-----BEGIN`; start a new line there")))
        }
        None => Ok(text),
    }
}

/// Returns at least one certificate.
pub(super) fn certificates(pem: &[u8], path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    let all: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem_text(pem, path)?.as_bytes()).collect();
    // The parser's error quotes the input, and the file may also hold a private key.
    let all = all.map_err(|_| file_error(path, "not PEM; check its BEGIN and END lines and the text between them"))?;
    if all.is_empty() { Err(file_error(path, "contains no PEM certificate")) } else { Ok(all) }
}

/// The parsed file contents. Not `Debug`, because they include the private key.
struct ParsedFiles {
    chain: Vec<CertificateDer<'static>>,
    key: PrivateKeyDer<'static>,
    roots: Arc<RootCertStore>,
    policy: Arc<Policy>,
    provider: Arc<CryptoProvider>,
    refusals: Arc<RefusalCheck>,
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

    fn node_verifier(&self, refusals: Option<Arc<RefusalCheck>>) -> NodeVerifier {
        let roots = self.roots.clone();
        let provider = self.provider.clone();
        NodeVerifier { roots, provider, refusals, policy: self.policy.clone() }
    }

    fn client(&self) -> Result<ClientConfig, rustls::Error> {
        let mut client = ClientConfig::builder_with_provider(self.provider.clone())
            .with_protocol_versions(&[&TLS13])?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(self.node_verifier(Some(self.refusals.clone()))))
            .with_client_auth_cert(self.chain.clone(), self.key.clone_key())?;
        client.alpn_protocols = vec![b"h2".to_vec()];
        client.resumption = Resumption::disabled();
        Ok(client)
    }
}
