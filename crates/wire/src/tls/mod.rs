//! Mutual TLS 1.3 over any [`Net`]. The peer is authenticated before any application data is read.
//!
//! The certificate, key and trust bundle are reloaded every few seconds or on request. A reload affects only new
//! connections; existing ones continue until their maximum age, or until the cluster refuses their peer.
//!
//! Invariants:
//! - Session resumption is off, so every connection is verified against the trust bundle in use when it opens.
//! - Invalid, expired or mismatched files never replace a working configuration.

mod certificate_id;
mod failure;
mod identity;
mod material;
mod names;
mod pattern;
mod refusals;
mod roles;
mod validity;
mod verify;

use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use kindred_core::cluster::trust::CertificateId;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::sync::Notify;
use tokio_rustls::{TlsAcceptor, TlsConnector};
use webpki::KeyUsage;

pub use self::certificate_id::{key_fingerprint, parse_certificate_id, read_key_fingerprint};
use self::failure::HandshakeError;
pub use self::failure::TlsFailure;
pub use self::identity::{Identity, NoIdentity, PART_BYTES_MAX};
use self::material::Material;
pub use self::material::{Error, Files, read_key_pair};
use self::names::Names;
pub use self::names::{SPIFFE_ID_BYTES_MAX, shared_node_id};
pub use self::pattern::Pattern;
pub use self::refusals::ConnectionCertificates;
use self::roles::LocalProcess;
pub use self::roles::{BuiltIn, PATTERNS_MAX, Roles};
pub use self::validity::Expiry;
use self::validity::ExpiryWarning;
use crate::caller::Role;
use crate::net::{Listener, Net, Stream};
use crate::shards::BoxFuture;

/// Handshake timeout for outgoing connections. The accept loop limits incoming handshakes.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);

/// The result of a successful reload.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReloadOutcome {
    /// The files have not changed.
    Unchanged,
    /// New connections use the new files.
    Taken,
}

/// A [`Net`] with mutual TLS. It dials only nodes. It accepts any certificate that has a role, and attaches the peer's
/// role and name to the stream.
pub struct Tls {
    inner: Arc<dyn Net>,
    files: Files,
    roles: Roles,
    process: LocalProcess,
    material: Arc<ArcSwap<Material>>,
}

impl Tls {
    /// Loads `files` and wraps `inner`. Fails if peers would reject the certificate now. This process and its peers
    /// must have identities of the built-in form; for other certificates, see [`Self::client`].
    pub fn new(inner: Arc<dyn Net>, files: Files) -> Result<Self, Error> {
        Self::load(inner, files, Roles::default(), LocalProcess::BuiltIn)
    }

    /// Like [`Self::new`], for a gateway or operator with a certificate of any form. A server counts as a node if it
    /// matches one of `nodes`, or has a built-in node identity in the trust domain of this process's certificate. With
    /// no patterns and no such trust domain, it must be valid for the host name that is dialled.
    pub fn client(inner: Arc<dyn Net>, files: Files, nodes: &[Pattern]) -> Result<Self, Error> {
        let patterns = nodes.iter().map(|pattern| (Role::Node, pattern.clone())).collect();
        Self::load(inner, files, Roles { patterns, built_in: BuiltIn::OwnTrustDomain }, LocalProcess::Client)
    }

    /// Like [`Self::new`], for the node `name`. Its certificate, also after a reload, must be that node's or shared.
    pub fn node(inner: Arc<dyn Net>, files: Files, roles: Roles, name: &str) -> Result<Self, Error> {
        Self::load(inner, files, roles, LocalProcess::Node(name.to_owned()))
    }

    fn load(inner: Arc<dyn Net>, files: Files, roles: Roles, process: LocalProcess) -> Result<Self, Error> {
        let material = files.build(files.read()?, &roles, &process, None)?;
        Ok(Self { inner, files, roles, process, material: Arc::new(ArcSwap::from_pointee(material)) })
    }

    /// This process's identity. The name is empty for a shared node certificate. A client whose certificate lacks the
    /// built-in form cannot know its role, and gets the gateway role with an empty name.
    pub fn identity(&self) -> Identity {
        self.material.load().identity.clone()
    }

    /// The SPIFFE ID and DNS names in this process's certificate, for messages.
    pub fn subject(&self) -> String {
        self.material.load().names.to_string()
    }

    /// Fails unless this process's certificate is for the node `name`.
    pub fn for_node(&self, name: &str) -> Result<(), Error> {
        self.files.for_node(&self.identity(), name)
    }

    /// A warning if the certificate in use, one of its intermediates or its CA expires soon.
    pub fn expiry_warning(&self) -> Option<String> {
        self.material.load().validity.warning(UnixTime::now().as_secs()).map(|warning| warning.message)
    }

    /// Exports the expiry, and logs a warning unless it equals the `last` one.
    fn report_expiry(&self, last: &mut Option<ExpiryWarning>) {
        let material = self.material.load();
        if let Some(not_after) = material.validity.not_after() {
            metrics::gauge!(crate::metrics::TLS_EXPIRY).set(not_after as f64);
        }
        let warning = material.validity.warning(UnixTime::now().as_secs());
        metrics::gauge!(crate::metrics::TLS_EXPIRING).set(f64::from(u8::from(warning.is_some())));
        if let Some(warning) = warning.as_ref().filter(|warning| last.as_ref() != Some(warning)) {
            tracing::warn!("{}", warning.message);
        }
        *last = warning;
    }

    /// Reads the files again. Existing connections are not affected.
    pub fn reload(&self) -> Result<ReloadOutcome, Error> {
        let bytes = self.files.read()?;
        let before = self.material.load();
        if before.bytes == bytes {
            return Ok(ReloadOutcome::Unchanged);
        }
        let next = self.files.build(bytes, &self.roles, &self.process, Some(&before))?;
        if let (Some(left), None) = (before.names.built_in(), next.names.built_in())
            && matches!((&self.process, &self.roles.built_in), (LocalProcess::Node(_), BuiltIn::OwnTrustDomain))
        {
            tracing::warn!(
                "after a restart, this node will refuse the certificates of trust domain {0}; to keep accepting them, \
                 set tls.trust_domain = \"{0}\"",
                left.trust_domain
            );
        }
        self.material.store(Arc::new(next));
        Ok(ReloadOutcome::Taken)
    }

    /// Reloads the files every `interval` and whenever `trigger` is notified, and warns before the certificate
    /// expires. Never returns. A repeated error is logged once.
    pub async fn reload_loop(self: Arc<Self>, interval: Duration, trigger: Arc<Notify>) {
        let mut last_logged = None;
        let mut last_warning = None;
        loop {
            self.report_expiry(&mut last_warning);
            tokio::select! {
                biased;
                () = trigger.notified() => last_logged = None,
                () = tokio::time::sleep(interval) => {}
            }
            match self.reload() {
                Ok(ReloadOutcome::Unchanged) => last_logged = None,
                Ok(ReloadOutcome::Taken) => {
                    last_logged = None;
                    metrics::counter!(crate::metrics::TLS_RELOADS, "outcome" => "taken").increment(1);
                    tracing::info!(identity = %self.subject(), "reloaded TLS certificate, key and trust bundle");
                }
                // The files may be in the middle of being replaced. The next reload then succeeds.
                Err(error) => {
                    let message = error.to_string();
                    if last_logged.as_ref() != Some(&message) {
                        metrics::counter!(crate::metrics::TLS_RELOADS, "outcome" => "refused").increment(1);
                        tracing::error!(%error, "rejected new TLS files; the previous ones stay in use");
                        last_logged = Some(message);
                    }
                }
            }
        }
    }

    fn connect(&self, address: String, name: Option<&str>) -> BoxFuture<'static, io::Result<Stream>> {
        let dialled = self.inner.dial(address.clone());
        let material = self.material.load_full();
        let name = name.map(str::to_owned);
        Box::pin(async move {
            let stream = dialled.await?;
            let connector = TlsConnector::from(material.client.clone());
            let handshake =
                tokio::time::timeout(HANDSHAKE_TIMEOUT, connector.connect(server_name(&address), stream)).await;
            let handshake = handshake.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into()));
            let stream = handshake.map_err(|cause| handshake_error(&address, cause))?;
            let names = peer_names(stream.get_ref().1.peer_certificates())?;
            let node = material.policy.node(&names).map_err(invalid_data)?;
            if name.as_ref().is_some_and(|name| !node.may_act_as(name)) {
                return Err(invalid_data(format!("unexpected node at {address}: its certificate is for {names}")));
            }
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let peer = material.refusals.ids(chain, KeyUsage::server_auth()).map_err(invalid_data)?;
            Ok(until_refused(Stream::new(stream).with_caller(node), peer, name, &material))
        })
    }
}

impl Net for Tls {
    fn dial(&self, address: String) -> BoxFuture<'static, io::Result<Stream>> {
        self.connect(address, None)
    }

    fn dial_node(&self, address: String, name: &str) -> BoxFuture<'static, io::Result<Stream>> {
        self.connect(address, Some(name))
    }

    fn certificate_expiry(&self) -> Option<Expiry> {
        self.material.load().validity.expiry(UnixTime::now().as_secs())
    }

    fn unready_reason(&self) -> Option<String> {
        let material = self.material.load();
        let expired = material.validity.check_below_ca(UnixTime::now().as_secs()).err();
        expired.map(|error| error.to_string()).or_else(|| material.refusals.refused.cause(&material.ids))
    }

    fn set_refused(&self, ids: BTreeSet<CertificateId>) {
        self.material.load().refusals.refused.replace(ids);
    }

    fn listen(&self, address: String) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let bound = self.inner.listen(address);
        let material = self.material.clone();
        Box::pin(async move { Ok(Box::new(TlsListener { inner: bound.await?, material }) as Box<dyn Listener>) })
    }
}

struct TlsListener {
    inner: Box<dyn Listener>,
    material: Arc<ArcSwap<Material>>,
}

impl Listener for TlsListener {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<Stream>> {
        self.inner.accept()
    }

    fn local_addr(&self) -> io::Result<String> {
        self.inner.local_addr()
    }

    fn secure(&self, stream: Stream) -> BoxFuture<'static, io::Result<Stream>> {
        let inner_stream = self.inner.secure(stream);
        let material = self.material.load_full();
        Box::pin(async move {
            let accepted = TlsAcceptor::from(material.server.clone()).accept(inner_stream.await?).await;
            let stream = accepted.map_err(|error| io::Error::new(error.kind(), verify::cause(&error)))?;
            let names = peer_names(stream.get_ref().1.peer_certificates())?;
            let caller = material.policy.caller(&names).map_err(invalid_data)?;
            let chain = stream.get_ref().1.peer_certificates().unwrap_or_default();
            let peer = material.refusals.ids(chain, KeyUsage::client_auth()).map_err(invalid_data)?;
            Ok(until_refused(Stream::new(stream).with_caller(caller), peer, None, &material))
        })
    }
}

/// Makes `stream` close once one of its peer's names or keys is refused.
fn until_refused(
    stream: Stream,
    peer: Vec<CertificateId>,
    dialled_node: Option<String>,
    material: &Material,
) -> Stream {
    let certificates = Arc::new(ConnectionCertificates {
        peer,
        own: material.ids.clone(),
        policy: material.policy.clone(),
        nodes: material.nodes.clone(),
    });
    if let Some(name) = dialled_node {
        certificates.register_node(name);
    }
    stream.with_certificates(certificates.clone()).close_when(material.refusals.refused.clone().wait(certificates))
}

/// Reads the peer's names from the chain that rustls verified during the handshake.
fn peer_names(certificates: Option<&[CertificateDer<'_>]>) -> io::Result<Names> {
    let leaf = certificates.and_then(<[_]>::first).ok_or_else(|| invalid_data("the peer has no certificate".into()))?;
    Names::of(leaf).map_err(invalid_data)
}

fn invalid_data(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

/// The host to send as SNI.
fn server_name(address: &str) -> ServerName<'static> {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    ServerName::try_from(host.to_owned())
        .unwrap_or_else(|_| ServerName::IpAddress(std::net::IpAddr::from([0, 0, 0, 0]).into()))
}

fn handshake_error(address: &str, cause: io::Error) -> io::Error {
    io::Error::new(cause.kind(), HandshakeError { address: address.to_owned(), cause })
}
