//! A node's identity: a random node id and the cluster id. Both are stored in the data directory, not derived from the
//! name.
//!
//! **Invariant:** a wiped data directory gets a new node id; ids are never reused.

use bytes::{Bytes, BytesMut};
use kindred_core::env::Env;
use kindred_core::id::ClusterId;
use kindred_store::codec;
use kindred_store::engine::{Batch, Column, Engine, Write};
use kindred_store::keys;
use kindred_store::log_writer::LogWriter;
use tokio::sync::Mutex;
use tokio::sync::watch;

use crate::codec::{Compact, Malformed, take_option};
use crate::error::Error;
use crate::frames::{FORMAT, Hello};
use crate::lineage::{Incarnation, Lineage};

pub struct Identity {
    /// Random, generated once per data directory.
    pub node_id: u64,
    pub name: String,
    belonging: watch::Sender<Belonging>,
    lineage: watch::Sender<Lineage>,
    /// Why the cluster rejects this node, if it does.
    refusal: watch::Sender<Option<String>>,
    /// Held until a change is durable.
    changing: Mutex<()>,
}

/// The cluster that the data directory belongs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Belonging {
    /// `None` while the node is empty.
    pub cluster: Option<ClusterId>,
    /// This node has started bootstrapping the cluster and not finished.
    pub founding: bool,
}

pub(crate) struct Stored {
    pub(crate) node_id: u64,
    pub(crate) name: String,
    pub(crate) belonging: Belonging,
    pub(crate) lineage: Lineage,
}

impl Compact for Stored {
    fn put(&self, out: &mut BytesMut) {
        self.node_id.put(out);
        self.name.put(out);
        self.belonging.cluster.put(out);
        self.belonging.founding.put(out);
        self.lineage.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        let (node_id, name) = (u64::take(input)?, String::take(input)?);
        let belonging = Belonging { cluster: take_option(input)?, founding: bool::take(input)? };
        Ok(Self { node_id, name, belonging, lineage: Lineage::take(input)? })
    }
}

impl Identity {
    /// Loads the stored identity, or creates one in an empty data directory.
    pub async fn load((engine, writer): (&dyn Engine, &LogWriter), name: &str, env: &Env) -> Result<Self, Error> {
        let stored = match Stored::read(engine)? {
            Some(stored) => stored,
            None => {
                let belonging = Belonging { cluster: None, founding: false };
                let (node_id, lineage) = (random_id(env), Lineage::default());
                let stored = Stored { node_id, name: name.to_owned(), belonging, lineage };
                stored.save(writer, Batch::new()).await?;
                stored
            }
        };
        if stored.name != name {
            return Err(Error::ForeignDirectory { directory: stored.name, name: name.to_owned() });
        }
        Ok(Self {
            node_id: stored.node_id,
            name: stored.name,
            belonging: watch::Sender::new(stored.belonging),
            lineage: watch::Sender::new(stored.lineage),
            refusal: watch::Sender::default(),
            changing: Mutex::default(),
        })
    }

    pub fn belonging(&self) -> Belonging {
        *self.belonging.borrow()
    }

    pub fn watch(&self) -> watch::Receiver<Belonging> {
        self.belonging.subscribe()
    }

    /// `None` while the node is empty.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.belonging().cluster
    }

    /// The latest reason that a peer gave for rejecting this node, if any.
    pub fn refusal(&self) -> Option<String> {
        self.refusal.borrow().clone()
    }

    /// Records a rejection by a peer or the node registry. Logs it only when it changes.
    pub(crate) fn is_told(&self, refusal: Option<String>) {
        let is_news = self.refusal.send_if_modified(|known| {
            let is_news = *known != refusal;
            known.clone_from(&refusal);
            is_news
        });
        if let Some(why) = refusal.filter(|_| is_news) {
            tracing::error!(node = self.name, why, "the cluster rejects this node");
        }
    }

    /// Persists the cluster identity. A data directory never changes its cluster.
    pub async fn belong(&self, writer: &LogWriter, to: Belonging) -> Result<(), Error> {
        self.belong_to(writer, to, self.lineage()).await
    }

    /// Makes an empty node adopt the peer's cluster and incarnation.
    pub(crate) async fn join(&self, writer: &LogWriter, peer: &Hello) -> Result<(), Error> {
        if peer.lineage.is_over() {
            return Err(Error::Over);
        }
        let to = Belonging { cluster: peer.cluster, founding: false };
        self.belong_to(writer, to, Lineage::of(peer.lineage.own)).await
    }

    async fn belong_to(&self, writer: &LogWriter, to: Belonging, lineage: Lineage) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        let now = self.belonging();
        if now.cluster.is_some() && now.cluster != to.cluster {
            return Err(Error::ForeignCluster);
        }
        if now != to {
            self.stored(to, lineage).save(writer, Batch::new()).await?;
            // Publish the incarnation first: a task that sees the cluster id sends both to peers.
            self.lineage.send_replace(lineage);
            self.belonging.send_replace(to);
        }
        Ok(())
    }

    fn stored(&self, belonging: Belonging, lineage: Lineage) -> Stored {
        Stored { node_id: self.node_id, name: self.name.clone(), belonging, lineage }
    }

    pub fn lineage(&self) -> Lineage {
        *self.lineage.borrow()
    }

    pub(crate) fn watch_lineage(&self) -> watch::Receiver<Lineage> {
        self.lineage.subscribe()
    }

    /// Records a later incarnation reported by a node of the same cluster.
    pub(crate) fn heed(&self, hello: &Hello) {
        let latest = hello.lineage.latest.max(hello.lineage.own);
        if hello.cluster.is_some() && hello.cluster == self.cluster() {
            self.lineage.send_if_modified(|lineage| {
                let is_later = latest.number > lineage.latest.number;
                lineage.latest = if is_later { latest } else { lineage.latest };
                is_later
            });
        }
    }

    /// Persists the incarnations together with `batch`. With `to`, the data directory moves to that incarnation.
    pub(crate) async fn go_on(&self, writer: &LogWriter, batch: Batch, to: Option<Incarnation>) -> Result<(), Error> {
        let _changing = self.changing.lock().await;
        let lineage = to.map_or(self.lineage(), Lineage::of);
        self.stored(self.belonging(), lineage).save(writer, batch).await?;
        self.lineage.send_replace(lineage);
        Ok(())
    }

    pub fn hello(&self) -> Hello {
        let (cluster, lineage) = (self.cluster(), self.lineage());
        Hello { format: FORMAT, cluster, node_id: self.node_id, name: self.name.clone(), lineage }
    }

    /// Whether the peer has our format and, unless either node is empty, our cluster and incarnation.
    pub fn compatible(&self, hello: &Hello) -> bool {
        let is_ours = match (self.cluster(), hello.cluster) {
            (Some(ours), Some(theirs)) => ours == theirs && self.lineage().own == hello.lineage.own,
            _ => true,
        };
        is_ours && hello.format == FORMAT
    }
}

impl Stored {
    /// `None` if the data directory is empty.
    pub(crate) fn read(engine: &dyn Engine) -> Result<Option<Self>, Error> {
        let Some(record) = engine.get(Column::Meta, &keys::node_identity())? else { return Ok(None) };
        Ok(Some(Self::decode(codec::open(codec::Kind::NodeIdentity, &record)?)?))
    }

    pub(crate) fn write(&self) -> Write {
        Write::Put(Column::Meta, keys::node_identity(), codec::seal(codec::Kind::NodeIdentity, &self.encode()))
    }

    async fn save(&self, writer: &LogWriter, mut batch: Batch) -> Result<(), Error> {
        batch.push(self.write());
        Ok(writer.write(batch).await?)
    }
}

/// Never 0, which means "none" on the wire.
pub fn random_id(env: &Env) -> u64 {
    loop {
        let id = u64::from_be_bytes(env.random());
        if id != 0 {
            return id;
        }
    }
}
