//! A node's identity: a random node id and the cluster id, stored in the data directory and not derived from the name.
//!
//! **Invariant:** a wiped data directory gets a new node id; ids are never reused.

pub(crate) mod hello;
pub(crate) mod incarnation;

use bytes::{Bytes, BytesMut};
use kindred_core::cluster::settings::Settings;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::id::ClusterId;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::log_writer::LogWriter;
use kindred_store::{codec, keys};
use tokio::sync::{Mutex, watch};

use crate::base::codec::{Compact, Malformed, compact_struct, read_list, write_list};
use crate::error::Error;
use crate::identity::hello::{FORMAT, Hello};
use crate::identity::incarnation::{Incarnation, Incarnations};

pub struct Identity {
    /// A random id, generated once per data directory.
    pub node_id: u64,
    pub name: String,
    cluster_identity: watch::Sender<ClusterIdentity>,
    incarnations: watch::Sender<Incarnations>,
    format: parking_lot::Mutex<DataFormat>,
    /// The highest cluster version in a handshake of a node of this cluster.
    peer_version: parking_lot::Mutex<ClusterVersion>,
    /// Why the cluster rejects this node, if it does.
    rejection: watch::Sender<Option<String>>,
    /// Serializes identity changes. Held until the change is durable.
    write_lock: Mutex<()>,
}

/// The cluster that the data directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterIdentity {
    /// The cluster id, or `None` until the node bootstraps or joins a cluster.
    pub cluster: Option<ClusterId>,
    /// This node has started bootstrapping the cluster and not finished.
    pub bootstrapping: bool,
}

/// The cluster version and the fixed settings that a data directory has recorded.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct DataFormat {
    pub(crate) version: ClusterVersion,
    pub(crate) settings: Settings,
}

/// The version of a data directory that has yet to learn the cluster's. No cluster has it.
pub(crate) const UNRECORDED: ClusterVersion = ClusterVersion(0);

impl Default for DataFormat {
    fn default() -> Self {
        Self { version: UNRECORDED, settings: Settings::default() }
    }
}

/// The identity record. `format` comes first, so that any binary can tell that it is too old.
pub(crate) struct StoredIdentity {
    pub(crate) format: DataFormat,
    pub(crate) node_id: u64,
    pub(crate) name: String,
    pub(crate) cluster_identity: ClusterIdentity,
    pub(crate) incarnations: Incarnations,
}

compact_struct!(ClusterIdentity: cluster, bootstrapping);
compact_struct!(ClusterVersion: 0);
compact_struct!(DataFormat: version, settings);

/// Encodes the fields that follow `format`.
impl Compact for StoredIdentity {
    fn write_to(&self, out: &mut BytesMut) {
        self.node_id.write_to(out);
        self.name.write_to(out);
        self.cluster_identity.write_to(out);
        self.incarnations.write_to(out);
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self {
            format: DataFormat::default(),
            node_id: Compact::read_from(input)?,
            name: Compact::read_from(input)?,
            cluster_identity: Compact::read_from(input)?,
            incarnations: Compact::read_from(input)?,
        })
    }
}

/// A key and its value, which can exceed the 255 bytes of a compact string.
struct Setting(String, Bytes);

compact_struct!(Setting: 0, 1);

impl Compact for Settings {
    fn write_to(&self, out: &mut BytesMut) {
        write_list(self.0.iter().map(|(key, value)| Setting(key.clone(), value.clone().into())), out);
    }
    fn read_from(input: &mut Bytes) -> Result<Self, Malformed> {
        let text = |Setting(key, value)| Ok((key, String::from_utf8(value.into()).map_err(|_| Malformed("text"))?));
        read_list::<Setting, Vec<_>>(input)?.into_iter().map(text).collect::<Result<_, _>>().map(Self)
    }
}

impl Identity {
    /// Loads the stored identity, or creates one in an empty data directory.
    pub async fn load(engine: &dyn Engine, writer: &LogWriter, name: &str, env: &Env) -> Result<Self, Error> {
        let stored = match StoredIdentity::read(engine)? {
            Some(stored) => stored,
            None => {
                let cluster_identity = ClusterIdentity { cluster: None, bootstrapping: false };
                let node_id = random_id(env);
                let incarnations = Incarnations::default();
                let format = DataFormat::default();
                let name = name.to_owned();
                let stored = StoredIdentity { format, node_id, name, cluster_identity, incarnations };
                stored.save(writer, Batch::new()).await?;
                stored
            }
        };
        Ok(Self {
            node_id: stored.node_id,
            name: stored.name,
            cluster_identity: watch::Sender::new(stored.cluster_identity),
            incarnations: watch::Sender::new(stored.incarnations),
            format: parking_lot::Mutex::new(stored.format),
            peer_version: parking_lot::Mutex::default(),
            rejection: watch::Sender::default(),
            write_lock: Mutex::default(),
        })
    }

    pub fn cluster_identity(&self) -> ClusterIdentity {
        *self.cluster_identity.borrow()
    }

    pub fn watch_cluster(&self) -> watch::Receiver<ClusterIdentity> {
        self.cluster_identity.subscribe()
    }

    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster_identity().cluster
    }

    /// The cluster version whose formats this node writes. A node joins no cluster below the previous version.
    pub fn cluster_version(&self) -> ClusterVersion {
        self.recorded_version().max(ClusterVersion::PREVIOUS)
    }

    /// The version in the data directory, or [`UNRECORDED`]. It follows the node registry with a short delay.
    pub(crate) fn recorded_version(&self) -> ClusterVersion {
        self.format.lock().version
    }

    /// Whether this node or a peer has recorded `version`. An empty node can lead a shard before it has read the node
    /// registry, but not before a peer's handshake.
    pub(crate) fn cluster_has_reached(&self, version: ClusterVersion) -> bool {
        self.cluster_version() >= version || *self.peer_version.lock() >= version
    }

    pub(crate) fn observe_version(&self, hello: &Hello, version: ClusterVersion) {
        if hello.cluster.is_some() && hello.cluster == self.cluster() {
            let mut highest = self.peer_version.lock();
            *highest = version.max(*highest);
        }
    }

    pub(crate) fn recorded_settings(&self) -> Settings {
        self.format.lock().settings.clone()
    }

    /// Whether the data directory should record `format`. A registry is below the previous version only until a node
    /// has published its own.
    pub(crate) fn is_behind(&self, format: &DataFormat) -> bool {
        format.version >= ClusterVersion::PREVIOUS && format.version > self.recorded_version()
    }

    /// Persists a higher cluster version, after which older binaries refuse the data directory.
    pub(crate) async fn raise_format(&self, writer: &LogWriter, format: DataFormat) -> Result<(), Error> {
        let _guard = self.write_lock.lock().await;
        if self.is_behind(&format) {
            let current = self.to_stored(self.cluster_identity(), self.incarnations());
            StoredIdentity { format: format.clone(), ..current }.save(writer, Batch::new()).await?;
            tracing::info!(cluster_version = format.version.0, "recorded the cluster version in the data directory");
            *self.format.lock() = format;
        }
        Ok(())
    }

    pub fn rejection(&self) -> Option<String> {
        self.rejection.borrow().clone()
    }

    /// Records a rejection by a peer or the node registry. Logs it only when it changes.
    pub(crate) fn set_rejection(&self, rejection: Option<String>) {
        let changed = self.rejection.send_if_modified(|known| {
            let changed = *known != rejection;
            known.clone_from(&rejection);
            changed
        });
        if let Some(reason) = rejection.filter(|_| changed) {
            tracing::error!(node = self.name, reason, "the cluster rejects this node");
        }
    }

    /// Persists the cluster identity. A data directory never changes its cluster.
    pub async fn set_cluster(&self, writer: &LogWriter, to: ClusterIdentity) -> Result<(), Error> {
        self.save_cluster(writer, to, self.incarnations()).await
    }

    /// Makes an empty node adopt the peer's cluster and incarnation.
    pub(crate) async fn join(&self, writer: &LogWriter, peer: &Hello) -> Result<(), Error> {
        if peer.incarnations.is_fenced() {
            return Err(Error::Fenced);
        }
        let to = ClusterIdentity { cluster: peer.cluster, bootstrapping: false };
        self.save_cluster(writer, to, Incarnations::new(peer.incarnations.own)).await
    }

    async fn save_cluster(
        &self,
        writer: &LogWriter,
        to: ClusterIdentity,
        incarnations: Incarnations,
    ) -> Result<(), Error> {
        let _guard = self.write_lock.lock().await;
        let current = self.cluster_identity();
        if current.cluster.is_some() && current.cluster != to.cluster {
            return Err(Error::ForeignCluster);
        }
        if current != to {
            self.to_stored(to, incarnations).save(writer, Batch::new()).await?;
            // Publish the incarnation first: a task that sees the cluster id sends both to peers.
            self.incarnations.send_replace(incarnations);
            self.cluster_identity.send_replace(to);
        }
        Ok(())
    }

    fn to_stored(&self, cluster_identity: ClusterIdentity, incarnations: Incarnations) -> StoredIdentity {
        let format = self.format.lock().clone();
        StoredIdentity { format, node_id: self.node_id, name: self.name.clone(), cluster_identity, incarnations }
    }

    pub fn incarnations(&self) -> Incarnations {
        *self.incarnations.borrow()
    }

    pub(crate) fn watch_incarnations(&self) -> watch::Receiver<Incarnations> {
        self.incarnations.subscribe()
    }

    /// Records a later incarnation reported by a node of the same cluster.
    pub(crate) fn observe_incarnation(&self, hello: &Hello) {
        let latest = hello.incarnations.latest.max(hello.incarnations.own);
        if hello.cluster.is_some() && hello.cluster == self.cluster() {
            self.incarnations.send_if_modified(|incarnations| {
                let is_later = latest.number > incarnations.latest.number;
                incarnations.latest = if is_later { latest } else { incarnations.latest };
                is_later
            });
        }
    }

    /// Persists the incarnations together with `batch`. With `to`, the data directory moves to that incarnation.
    pub(crate) async fn save_incarnations(
        &self,
        writer: &LogWriter,
        batch: Batch,
        to: Option<Incarnation>,
    ) -> Result<(), Error> {
        let _guard = self.write_lock.lock().await;
        let incarnations = to.map_or(self.incarnations(), Incarnations::new);
        self.to_stored(self.cluster_identity(), incarnations).save(writer, batch).await?;
        self.incarnations.send_replace(incarnations);
        Ok(())
    }

    pub fn hello(&self) -> Hello {
        let cluster = self.cluster();
        let incarnations = self.incarnations();
        Hello { format: FORMAT, cluster, node_id: self.node_id, name: self.name.clone(), incarnations }
    }

    /// Whether another restore or recovery of our cluster gave the peer an incarnation with our number.
    pub(crate) fn is_rival(&self, hello: &Hello) -> bool {
        let own = self.incarnations().own;
        let other = hello.incarnations.own;
        hello.cluster == self.cluster() && own.number == other.number && own.tag != other.tag
    }

    /// Whether the peer has our format and, unless either node is empty, our cluster and incarnation.
    pub fn is_compatible(&self, hello: &Hello) -> bool {
        let same_cluster = match (self.cluster(), hello.cluster) {
            (Some(own_cluster), Some(peer_cluster)) => {
                own_cluster == peer_cluster && self.incarnations().own == hello.incarnations.own
            }
            _ => true,
        };
        same_cluster && hello.format == FORMAT
    }
}

impl StoredIdentity {
    /// Reads the stored identity. Returns `None` if the data directory is empty.
    pub(crate) fn read(engine: &dyn Engine) -> Result<Option<Self>, Error> {
        let Some(record) = engine.get(Column::Meta, &keys::node_identity())? else { return Ok(None) };
        if record == restore_marker() {
            return Err(Error::RestoreUnfinished);
        }
        if record.first() != Some(&codec::VERSIONED_IDENTITY_FORMAT) {
            // The layout of cluster version 1 has no `format`. Only `crate::legacy` accepts that version.
            let format = DataFormat { version: ClusterVersion::INITIAL, settings: Settings::default() };
            return Ok(Some(Self {
                format,
                ..Self::decode(codec::unwrap_record(codec::Kind::NodeIdentity, &record)?)?
            }));
        }
        let mut input = codec::unwrap_record_as(codec::VERSIONED_IDENTITY_FORMAT, codec::Kind::NodeIdentity, &record)?;
        let stored = ClusterVersion::read_from(&mut input.clone())?;
        let supported = ClusterVersion::LATEST;
        if stored > supported {
            return Err(Error::BinaryTooOld { stored, supported });
        }
        Ok(Some(Self { format: DataFormat::read_from(&mut input)?, ..Self::decode(input)? }))
    }

    pub(crate) fn to_write(&self) -> Write {
        let payload = [self.format.encode(), self.encode()].concat();
        let record = codec::wrap_record_as(codec::VERSIONED_IDENTITY_FORMAT, codec::Kind::NodeIdentity, &payload);
        Write::Put(Column::Meta, keys::node_identity(), record)
    }

    /// Replaces the identity with the marker of an unfinished restore.
    pub(crate) fn restore_marker() -> Write {
        Write::Put(Column::Meta, keys::node_identity(), restore_marker())
    }

    async fn save(&self, writer: &LogWriter, mut batch: Batch) -> Result<(), Error> {
        batch.push(self.to_write());
        Ok(writer.write(batch).await?)
    }
}

/// An empty identity record of format 0, which every release rejects.
fn restore_marker() -> Bytes {
    codec::wrap_record_as(0, codec::Kind::NodeIdentity, &[])
}

/// Generates a random node or replica id. It is never 0, which means "none" on the wire.
pub fn random_id(env: &Env) -> u64 {
    loop {
        let id = u64::from_be_bytes(env.random());
        if id != 0 {
            return id;
        }
    }
}
