//! Keeps one [`PeerConnection`] for each peer, and probes peers on separate connections.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;

use kindred_wire::net::Net;
use kindred_wire::shards::NodeInfo;
use kindred_wire::tasks::CriticalTasks;
use parking_lot::{Mutex, RwLock};
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::{PROBE_TIMEOUT, PeerConnection};
use crate::base::codec::Compact as _;
use crate::base::timings::Timings;
use crate::identity::hello::Hello;
use crate::transport::frames::{Burst, Failure};
use crate::transport::reports::{PeerReport, Reports};

type PoolEntry = (Arc<PeerConnection>, JoinHandle<()>);

/// Connections to all configured and registered peers.
pub struct PeerPool {
    reports: Arc<Reports>,
    net: Arc<dyn Net>,
    tasks: CriticalTasks,
    timings: Timings,
    connections: RwLock<BTreeMap<String, PoolEntry>>,
}

impl PeerPool {
    pub fn new(reports: &Arc<Reports>, net: &Arc<dyn Net>, tasks: &CriticalTasks, timings: Timings) -> Self {
        let reports = reports.clone();
        let net = net.clone();
        let tasks = tasks.clone();
        Self { reports, net, tasks, timings, connections: RwLock::default() }
    }

    /// Connects to a new peer, or sets the addresses that a known peer's next connection will use.
    pub fn upsert(&self, name: &str, addresses: &[String]) {
        if name == self.reports.identity.name {
            return;
        }
        let mut connections = self.connections.write();
        if let Some((connection, _)) = connections.get(name) {
            *connection.addresses.lock() = addresses.to_vec();
            return;
        }
        let connection = Arc::new(PeerConnection {
            name: name.to_owned(),
            addresses: Mutex::new(addresses.to_vec()),
            identity: self.reports.identity.clone(),
            reports: self.reports.clone(),
            timings: self.timings,
            state: Mutex::default(),
            correlation: AtomicU64::new(0),
            burst: Burst::default(),
            #[cfg(kindred_mutants)]
            append_acks: Default::default(),
        });
        let task = self.tasks.spawn("peer connection", connection.clone().run(self.net.clone()));
        connections.insert(name.to_owned(), (connection, task));
    }

    /// The network of these connections, which the node's listeners share.
    pub(crate) fn net(&self) -> &dyn Net {
        self.net.as_ref()
    }

    pub fn remove(&self, name: &str) {
        self.reports.direct_addresses.forget(name);
        let removed = self.connections.write().remove(name);
        removed.into_iter().for_each(close_connection);
    }

    pub fn get(&self, name: &str) -> Option<Arc<PeerConnection>> {
        self.connections.read().get(name).map(|(connection, _)| connection.clone())
    }

    /// What a node reports about itself: this node, or a connected peer.
    pub(crate) fn info_of(&self, name: &str) -> Option<NodeInfo> {
        if name == self.reports.identity.name { Some(self.reports.info()) } else { self.get(name)?.info() }
    }

    /// Names each peer that the latest attempt could not connect to, and the reason.
    pub(crate) fn disconnected_reasons(&self) -> Vec<String> {
        self.all().iter().filter_map(|peer| peer.disconnected_reason()).collect()
    }

    /// All peer connections, ordered by node name.
    pub fn all(&self) -> Vec<Arc<PeerConnection>> {
        self.connections.read().values().map(|(connection, _)| connection.clone()).collect()
    }

    /// Probes every peer that has been silent for [`super::PROBE_AFTER`], connected or not.
    pub(crate) async fn probe_silent_peers(&self) {
        let silent = self.all().into_iter().filter(|connection| connection.is_silent());
        let probes = silent.map(|peer| async move { self.probe(&peer, &peer.address(0), PROBE_TIMEOUT).await });
        futures::future::join_all(probes).await;
    }

    /// Returns the hello of the peer at `address`, using a separate connection.
    pub(crate) async fn probe(
        &self,
        connection: &PeerConnection,
        address: &str,
        time_limit: Duration,
    ) -> Option<Hello> {
        let response = timeout(time_limit, connection.probe(self.net.clone(), address)).await.ok()??;
        Hello::decode(response.result().ok()?).ok().filter(|hello| hello.name == connection.name)
    }

    /// The shards that a peer leads, asked on a separate connection; empty if that connection is refused or closed.
    /// `None` if the peer is silent or rejects this node.
    pub(crate) async fn probe_led_shards(&self, name: &str) -> Option<BTreeSet<u32>> {
        let connection = self.get(name)?;
        let address = connection.lock().last_address.clone()?;
        let Some(response) = timeout(PROBE_TIMEOUT, connection.probe(self.net.clone(), &address)).await.ok()? else {
            return Some(BTreeSet::new());
        };
        let report = PeerReport::decode(&response.report).filter(|_| response.failure() == Failure::None)?;
        Some(report.replicas.iter().filter(|replica| replica.is_leader).map(|replica| replica.shard).collect())
    }

    pub(crate) fn timings(&self) -> Timings {
        self.timings
    }

    pub fn stop(&self) {
        let connections = std::mem::take(&mut *self.connections.write());
        connections.into_values().for_each(close_connection);
    }
}

fn close_connection((connection, task): PoolEntry) {
    task.abort();
    connection.on_disconnected();
}

impl Drop for PeerPool {
    fn drop(&mut self) {
        self.stop();
    }
}
