//! Bootstraps a new cluster or joins an existing one. An empty node joins the cluster that its peers belong to, whether
//! or not they know the node.
//!
//! **Invariant:** only the node with the lowest name in `cluster.peers` bootstraps, and only after every configured
//! peer has reported that it is empty. It persists the cluster id before sending it, so it can resume after a crash. If
//! its data directory is lost midway, the peers belong to a cluster that never formed; they hold no data, and the
//! operator wipes them.
//!
//! If every node in `cluster.peers` loses its data while other members survive, the empty nodes could bootstrap a
//! second cluster. Waiting cannot rule that out, because the survivors may be partitioned or start later. Two rules
//! guard against it.
//!
//! **Invariant:** bootstrap is allowed only for 24 hours after the key file is created or extended
//! ([`BootstrapWindow`]; docs/how-to/manage-nodes.md).
//!
//! During that window, members probe silent peers more often than [`BOOTSTRAP_DELAY`], and an empty node joins the
//! cluster that probes it. This second rule depends on the network.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use bytes::{Bytes, BytesMut};
use kindred_core::id::{ClusterId, ShardId};
use kindred_wire::shards::Shards as _;
use openraft::errors::{InitializeError, RaftError};
use tokio::time::{Instant, sleep};

use crate::codec::{Compact, Malformed};
use crate::error::Error;
use crate::frames::{Failed, Failure, Frame, Hello, Kind};
use crate::host::Replicas;
use crate::identity::Belonging;
use crate::link::{CALL_WITHIN, CallError, Link, QUIET_AFTER};
use crate::members::has_place;
use crate::types::Member;

const PAUSE: Duration = Duration::from_millis(200);
/// Interval between probes of silent peers.
const CALL_EVERY: Duration = Duration::from_millis(200);
/// Minimum uptime before bootstrap, long enough for an existing cluster to probe this node.
const CALLED_WITHIN: Duration = Duration::from_millis(1_500);
const _: () =
    assert!(QUIET_AFTER.as_millis() + CALL_EVERY.as_millis() + CALL_WITHIN.as_millis() < CALLED_WITHIN.as_millis());
const _: () = assert!(CALL_EVERY.as_millis() + 2 * CALL_WITHIN.as_millis() < CALLED_WITHIN.as_millis());
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// Joining includes catch-up, which grows with shard size. A request that times out is retried.
const JOIN_WITHIN: Duration = Duration::from_secs(35);
/// How often a replica checks that it is still a member.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// The period in which this node may bootstrap a cluster, and the latest reason why it has none.
pub(crate) struct Youth {
    started: Instant,
    founds_for: Duration,
    waits: Mutex<String>,
}

impl Youth {
    pub(crate) fn new(founds_for: Duration) -> Self {
        Self { started: Instant::now(), founds_for, waits: Mutex::new("the node has just started".into()) }
    }

    fn may_found(&self) -> bool {
        #[cfg(kindred_mutants)]
        if kindred_core::mutants::is("founds-again") {
            return true;
        }
        self.started.elapsed() < self.founds_for
    }

    /// Returns true if the reason changed.
    fn waits_for(&self, why: String) -> bool {
        let mut waits = self.waits.lock();
        let is_news = *waits != why;
        *waits = why;
        is_news
    }
}

/// Gets the node into a cluster, then keeps each of its replicas a member of its shard.
pub async fn run(replicas: Arc<Replicas>) {
    loop {
        let belonging = replicas.identity().belonging();
        let step = match belonging {
            Belonging { cluster: Some(_), founding: false } => break,
            Belonging { cluster: Some(cluster), founding: true } => form(&replicas, cluster).await,
            Belonging { cluster: None, .. } => find_cluster(&replicas).await,
        };
        if let Err(error) = step {
            let is_news = replicas.youth.waits_for(error.to_string());
            match error {
                NotYet::Old if is_news => tracing::error!(%error, "cannot bootstrap or join a cluster"),
                _ => tracing::debug!(%error, "waiting for a cluster"),
            }
            sleep(PAUSE).await;
        }
    }
    tokio::join!(replicas.follow_map(), call_the_quiet(&replicas));
}

/// Runs during the bootstrap window, so that a wiped peer rejoins instead of bootstrapping a second cluster.
async fn call_the_quiet(replicas: &Replicas) {
    while replicas.youth.may_found() {
        sleep(CALL_EVERY).await;
        replicas.links.call_the_quiet().await;
    }
}

/// Why this node cannot bootstrap or join a cluster yet.
#[derive(Debug, thiserror::Error)]
enum NotYet {
    #[error("node {0}: {1}")]
    Peer(String, CallError),
    #[error("node {0} sent a malformed response")]
    Malformed(String),
    #[error("some empty peers are not listed in cluster.peers")]
    Mixed,
    #[error("waiting for {0} to bootstrap the cluster once all peers are up and empty; see its /readyz")]
    Other(String),
    #[error("this node is not in cluster.peers, and no node in it belongs to a cluster yet")]
    Stranger,
    #[error("delaying bootstrap in case an existing cluster contacts this node")]
    Early,
    #[error(
        "all nodes in cluster.peers are empty, but the key file is more than a day old, so they may have lost an \
         existing cluster and will not bootstrap. To rejoin, add a running member to cluster.peers. To create a new \
         cluster, run `kindred keys extend --file` on this node's key file and restart"
    )]
    Old,
    #[error(transparent)]
    Replica(#[from] Error),
}

async fn ask(link: &Arc<Link>, kind: Kind, payload: Bytes) -> Result<Bytes, NotYet> {
    let answer = link.call(Frame::to_node(kind, payload), ASK_WITHIN).await;
    answer.map_err(|error| NotYet::Peer(link.name().to_owned(), error))
}

/// Joins a peer's cluster, or starts a new one if all peers are empty and this is the bootstrap node.
async fn find_cluster(replicas: &Arc<Replicas>) -> Result<(), NotYet> {
    let writer = &replicas.log_writer;
    let mut empty = 0;
    let mut failed = None;
    for link in replicas.links.all() {
        // Ask again: the hello from connection time may be stale.
        let hello = match ask(&link, Kind::Ping, Bytes::new()).await {
            Ok(answer) => Hello::decode(answer).map_err(|_| NotYet::Malformed(link.name().to_owned()))?,
            Err(error) => {
                failed = Some(error);
                continue;
            }
        };
        if hello.lineage.is_over() {
            failed = Some(Error::Over.into());
            continue;
        }
        if hello.cluster.is_some() {
            replicas.adopt(&hello).await?;
            return Ok(());
        }
        empty += 1;
    }
    if let Some(error) = failed {
        return Err(error);
    }
    let (name, book) = (&replicas.identity().name, &replicas.book);
    match book.keys().next() {
        Some(founder) if founder == name => {}
        Some(founder) if book.contains_key(name) => return Err(NotYet::Other(founder.clone())),
        _ => return Err(NotYet::Stranger),
    }
    if empty + 1 != book.len() {
        return Err(NotYet::Mixed);
    }
    if replicas.youth.started.elapsed() < CALLED_WITHIN {
        return Err(NotYet::Early);
    }
    if !replicas.youth.may_found() {
        return Err(NotYet::Old);
    }
    let cluster = ClusterId(replicas.env().random());
    replicas.identity().belong(writer, Belonging { cluster: Some(cluster), founding: true }).await?;
    tracing::info!(%cluster, "bootstrapping a new cluster");
    Ok(())
}

/// A node's replica ids by shard.
pub(crate) struct Ids(pub(crate) BTreeMap<u32, u64>);

impl Compact for Ids {
    fn put(&self, out: &mut BytesMut) {
        u32::try_from(self.0.len()).unwrap_or(u32::MAX).put(out);
        for (shard, replica) in &self.0 {
            shard.put(out);
            replica.put(out);
        }
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        (0..u32::take(input)?).map(|_| Ok((u32::take(input)?, u64::take(input)?))).collect::<Result<_, _>>().map(Self)
    }
}

/// Has every node create its replicas, then initializes each Raft group with them.
async fn form(replicas: &Arc<Replicas>, cluster: ClusterId) -> Result<(), NotYet> {
    let mut members: BTreeMap<u32, BTreeMap<u64, Member>> = BTreeMap::new();
    let mut add = |ids: Ids, member: Member| {
        for (shard, replica) in ids.0 {
            members.entry(shard).or_default().insert(replica, member.clone());
        }
    };
    for link in replicas.links.all() {
        let answer = ask(&link, Kind::Form, cluster.encode()).await?;
        let formed = Formed::decode(answer).map_err(|_| NotYet::Malformed(link.name().to_owned()))?;
        add(formed.ids, formed.member);
    }
    add(open_all(replicas).await?, replicas.member());
    for (shard, members) in members {
        let replica = replicas.open(ShardId(shard)).await?;
        match replica.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(error) => return Err(Error::Raft(error.to_string()).into()),
        }
    }
    replicas.identity().belong(&replicas.log_writer, Belonging { cluster: Some(cluster), founding: false }).await?;
    Ok(())
}

async fn open_all(replicas: &Arc<Replicas>) -> Result<Ids, Error> {
    let mut ids = BTreeMap::new();
    for (shard, _) in replicas.map().shards() {
        ids.insert(shard.0, replicas.open(shard).await?.id);
    }
    Ok(Ids(ids))
}

/// The response to FORM.
pub(crate) struct Formed {
    pub(crate) member: Member,
    pub(crate) ids: Ids,
}

impl Compact for Formed {
    fn put(&self, out: &mut BytesMut) {
        self.member.put(out);
        self.ids.put(out);
    }
    fn take(input: &mut Bytes) -> Result<Self, Malformed> {
        Ok(Self { member: Member::take(input)?, ids: Ids::take(input)? })
    }
}

impl Replicas {
    /// Why this node has no cluster yet.
    pub(crate) fn lacks_cluster(&self) -> String {
        self.youth.waits.lock().clone()
    }

    /// If this node is empty and the peer has a cluster, joins it.
    pub(crate) async fn adopt(&self, peer: &Hello) -> Result<(), Error> {
        let Some(cluster) = peer.cluster.filter(|_| self.identity().cluster().is_none()) else { return Ok(()) };
        self.identity().join(&self.log_writer, peer).await?;
        tracing::info!(%cluster, "joining the cluster of node {}", peer.name);
        Ok(())
    }

    /// Handles FORM: joins the cluster and creates a replica of every shard.
    pub(crate) async fn serve_form(self: &Arc<Self>, payload: Bytes) -> Result<Bytes, Failed> {
        let cluster = ClusterId::decode(payload)?;
        let to = Belonging { cluster: Some(cluster), founding: false };
        self.identity().belong(&self.log_writer, to).await.map_err(|_| Failed::from(Failure::Refused))?;
        match open_all(self).await {
            Ok(ids) => Ok(Formed { member: self.member(), ids }.encode()),
            Err(error) => {
                tracing::error!(%error, "cannot open the replicas of the new cluster");
                Err(Failure::Unavailable.into())
            }
        }
    }
}

/// Keeps this node's replica a member of the shard. It never stops checking: an uncommitted membership can be rolled
/// back, and a rebuilt replica has a new id.
pub async fn join(replicas: Arc<Replicas>, shard: ShardId) {
    loop {
        let pause = match try_join(&replicas, shard).await {
            Ok(true) => LOOK_AGAIN,
            Ok(false) => PAUSE,
            Err(Error::Removed) => return,
            Err(error) => {
                tracing::debug!(shard = shard.0, %error, "cannot open replica");
                LOOK_AGAIN
            }
        };
        sleep(pause).await;
    }
}

async fn try_join(replicas: &Arc<Replicas>, shard: ShardId) -> Result<bool, Error> {
    // The supervisor reopens failed replicas. Only new ones are created here.
    if replicas.is_broken(shard) {
        return Ok(false);
    }
    let replica = replicas.open(shard).await?;
    let name = &replicas.identity().name;
    // A removed replica is not notified. Its last membership still lists it; it only loses contact with the leader.
    let had_place = has_place(&replica, replica.id, name);
    if had_place && replica.is_in_touch() {
        return Ok(true);
    }
    // A decommissioned node is refused and gets no registry updates, so it polls slowly in case it is readmitted.
    let is_patient = had_place || !replicas.registry().may_have_replicas(name);
    let mut payload = BytesMut::new();
    replica.id.put(&mut payload);
    replicas.member().put(&mut payload);
    let payload = payload.freeze();
    if replica.leads() {
        return Ok(replicas.serve_join(shard, name, payload).await.is_ok());
    }
    // The leader handles the request; other nodes refuse at once.
    for link in replicas.links.all() {
        let frame = Frame::request(shard.0, 0, Kind::Join, payload.clone());
        if link.call(frame, JOIN_WITHIN).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(is_patient)
}
