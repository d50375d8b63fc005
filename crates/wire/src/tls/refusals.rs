//! Enforces the cluster's refused certificates, in handshakes and on open connections.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use kindred_core::cluster::trust::CertificateId;
use kindred_core::limits::NODES_MAX;
use parking_lot::Mutex;
use rustls::RootCertStore;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::CertificateDer;
use tokio::sync::watch;
use webpki::KeyUsage;

use super::certificate_id;
use super::names::{self, Names, SCHEME};
use super::roles::Policy;
use crate::shards::BoxFuture;

/// The refused names and keys. Clones share them, so they outlast a reload of the files.
#[derive(Clone, Debug, Default)]
pub(super) struct RefusedIds(watch::Sender<BTreeSet<CertificateId>>);

impl RefusedIds {
    pub(super) fn replace(&self, ids: BTreeSet<CertificateId>) {
        // A notification wakes every connection.
        if *self.0.borrow() != ids {
            let count = ids.len();
            self.0.send_replace(ids);
            tracing::info!(count, "applied the cluster's list of refused certificates");
        }
    }

    /// Why the certificate with these ids is refused, if it is.
    pub(super) fn cause(&self, ids: &[CertificateId]) -> Option<String> {
        let refused = self.0.borrow();
        let id = ids.iter().find(|id| refused.contains(id))?;
        let holder = names::list(ids.iter().filter_map(CertificateId::name));
        Some(format!("the certificate for {holder} is refused; see {id} in `kindred ctl certificate list`"))
    }

    /// Completes with the cause once the peer is refused, which may have happened during its handshake.
    pub(super) fn wait(self, connection: Arc<ConnectionCertificates>) -> BoxFuture<'static, String> {
        Box::pin(async move {
            let mut changes = self.0.subscribe();
            loop {
                if let Some(cause) = self.cause(&connection.peer) {
                    tracing::warn!(%cause, "closed a connection");
                    return cause;
                }
                // It cannot fail, because `self` is a sender.
                let _ = changes.changed().await;
            }
        })
    }
}

/// Compares certificate chains with the refused ids, under one trust bundle.
#[derive(Debug)]
pub(super) struct RefusalCheck {
    pub(super) refused: RefusedIds,
    pub(super) roots: Arc<RootCertStore>,
    pub(super) provider: Arc<CryptoProvider>,
}

impl RefusalCheck {
    pub(super) fn ids(&self, chain: &[CertificateDer<'_>], usage: KeyUsage) -> Result<Vec<CertificateId>, String> {
        let (leaf, intermediates) = chain.split_first().ok_or("there is no certificate")?;
        certificate_id::of_chain(leaf, intermediates, &self.roots, &self.provider, usage)
    }

    pub(super) fn verify(
        &self,
        leaf: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        usage: KeyUsage,
    ) -> Result<(), String> {
        if self.refused.0.borrow().is_empty() {
            return Ok(());
        }
        let ids = certificate_id::of_chain(leaf, intermediates, &self.roots, &self.provider, usage)?;
        self.refused.cause(&ids).map_or(Ok(()), Err)
    }
}

/// The nodes that were dialled last, each with the ids of its latest certificate, which need not have its name.
pub(super) type DialledNodes = Arc<Mutex<VecDeque<(String, Vec<CertificateId>)>>>;

/// The names and keys with which the two ends of a connection authenticated.
#[derive(Debug)]
#[non_exhaustive]
pub struct ConnectionCertificates {
    pub(super) peer: Vec<CertificateId>,
    pub(super) own: Vec<CertificateId>,
    pub(super) policy: Arc<Policy>,
    pub(super) nodes: DialledNodes,
}

impl ConnectionCertificates {
    /// Records that the peer is the node `name`.
    pub(super) fn register_node(&self, name: String) {
        let mut nodes = self.nodes.lock();
        nodes.retain(|(other, _)| *other != name);
        nodes.push_front((name, self.peer.clone()));
        nodes.truncate(NODES_MAX);
    }

    /// On a node, the names of the other nodes whose latest certificates have `id`.
    pub fn nodes_with(&self, id: &CertificateId) -> Vec<String> {
        self.nodes.lock().iter().filter(|(_, ids)| ids.contains(id)).map(|(name, _)| name.clone()).collect()
    }

    /// On a node, fails if refusing `id` would lock out the caller or the node, or if it is probably a typing error.
    pub fn check_refusable(&self, id: &CertificateId) -> Result<(), String> {
        let why = match (self.peer.contains(id), self.own.contains(id)) {
            (true, true) => {
                "would lock out both you and the node that answered; use the certificate and the node of \
                 another machine, or replace this CA first"
            }
            (true, false) => "would lock out your own certificate; call with another operator certificate",
            (false, true) => {
                "would lock out the node that answered; call another node, or if the nodes share this \
                 certificate or CA, replace it first"
            }
            (false, false) => return id.name().map_or(Ok(()), |name| self.check_name(name)),
        };
        Err(format!("refusing {id} {why}"))
    }

    fn check_name(&self, name: &str) -> Result<(), String> {
        let names = match name.starts_with(SCHEME) {
            true => Names { spiffe_id: Some(name.to_owned()), dns: Vec::new() },
            false => Names { spiffe_id: None, dns: vec![name.to_owned()] },
        };
        self.policy.caller(&names).map(drop).map_err(|_| {
            let example = names::list(self.own.first().and_then(CertificateId::name));
            format!(
                "no certificate has a role by the name `{name}`; give its whole SPIFFE ID or DNS name (this node's is \
                 {example}), or `sha256:` and its key's fingerprint"
            )
        })
    }
}
