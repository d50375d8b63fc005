//! How an empty node gets its replicas: the founder forms a cluster of empty nodes; anybody else who is empty joins the
//! cluster that its peers are in, whether they know of it or not.
//!
//! **Invariant:** only the node with the lowest name in `cluster.peers` forms a cluster, and only when every configured peer has
//! answered that it is empty. A founder that dies half-way goes on where it was: its cluster id is durable before it is
//! told to anybody. (A founder whose *directory* is lost half-way leaves peers that belong to a cluster that never came
//! to be; they hold no data, and the operator wipes them.)
//!
//! All of them are empty too if all of them have lost what they had, while others of their cluster live on. Nothing that they have left
//! tells the two apart, and no waiting does, for the others may be cut off, or start later. So:
//!
//! **Invariant:** nobody founds a cluster with keys that were made more than a day ago ([`Youth`]; docs/nodes.md).
//!
//! On that first day the nodes of a cluster call everybody who is silent. An empty node that is called belongs to the cluster of who
//! calls, and a founder waits longer than such a call takes. This is as good as the network is.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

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

/// Between attempts of anything here.
const PAUSE: Duration = Duration::from_millis(200);
/// Between two calls to who is silent.
const CALL_EVERY: Duration = Duration::from_millis(200);
/// A founder has run for so long before it founds: whoever belongs to a cluster has called it by then.
const CALLED_WITHIN: Duration = Duration::from_millis(1_500);
const _: () =
    assert!(QUIET_AFTER.as_millis() + CALL_EVERY.as_millis() + CALL_WITHIN.as_millis() < CALLED_WITHIN.as_millis());
const _: () = assert!(CALL_EVERY.as_millis() + 2 * CALL_WITHIN.as_millis() < CALLED_WITHIN.as_millis());
const ASK_WITHIN: Duration = Duration::from_secs(2);
/// A replica may have to be filled first, which takes as long as its shard is large; what is not done is asked for again.
const JOIN_WITHIN: Duration = Duration::from_secs(35);
/// How often a replica that has its place looks whether it still has it.
const LOOK_AGAIN: Duration = Duration::from_secs(2);

/// Whether a cluster may still be founded, and what an empty node waits for.
pub(crate) struct Youth {
    started: Instant,
    founds_for: Duration,
    waits: Mutex<String>,
}

impl Youth {
    /// From now on a cluster may be founded for so long.
    pub(crate) fn new(founds_for: Duration) -> Self {
        Self { started: Instant::now(), founds_for, waits: Mutex::new("it has just started".into()) }
    }

    fn may_found(&self) -> bool {
        #[cfg(kindred_mutants)]
        if kindred_core::mutants::is("founds-again") {
            return true;
        }
        self.started.elapsed() < self.founds_for
    }

    /// True if that is another reason than the last time.
    fn waits_for(&self, why: String) -> bool {
        let mut waits = self.waits.lock().unwrap_or_else(PoisonError::into_inner);
        let is_news = *waits != why;
        *waits = why;
        is_news
    }
}

/// Brings an empty node into a cluster; then sees to it that each of its replicas is a member of its shard.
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
                NotYet::Old if is_news => tracing::error!(%error, "no cluster"),
                _ => tracing::debug!(%error, "no cluster yet"),
            }
            sleep(PAUSE).await;
        }
    }
    tokio::join!(replicas.follow_map(), call_the_quiet(&replicas));
}

/// For as long as a cluster may be founded, so that nobody who has lost everything founds another one.
async fn call_the_quiet(replicas: &Replicas) {
    while replicas.youth.may_found() {
        sleep(CALL_EVERY).await;
        replicas.links.call_the_quiet().await;
    }
}

/// A peer that does not help now.
#[derive(Debug, thiserror::Error)]
enum NotYet {
    #[error("node {0}: {1}")]
    Peer(String, CallError),
    #[error("node {0} gave an answer that cannot be read")]
    Malformed(String),
    #[error("nodes that are not in cluster.peers are empty as well")]
    Mixed,
    #[error("{0} founds the cluster, of nodes that are all up and empty; its /readyz says what it waits for")]
    Other(String),
    #[error("this node is not among cluster.peers, and none of those belongs to a cluster")]
    Stranger,
    #[error("a cluster that this node was part of may still call it")]
    Early,
    #[error(
        "all nodes in cluster.peers are empty, and with keys that were made more than a day ago no cluster is founded, for these nodes may \
         have lost one. If there is one, name a node of it that runs in cluster.peers. If this is to be a new one, do \
         `kindred keys extend --file` with this node's file of keys, and start it again"
    )]
    Old,
    #[error(transparent)]
    Replica(#[from] Error),
}

async fn ask(link: &Arc<Link>, kind: Kind, payload: Bytes) -> Result<Bytes, NotYet> {
    let answer = link.call(Frame::to_node(kind, payload), ASK_WITHIN).await;
    answer.map_err(|error| NotYet::Peer(link.name().to_owned(), error))
}

/// Adopts the cluster of a peer, or, if all are empty and this node is the founder, starts one.
async fn find_cluster(replicas: &Arc<Replicas>) -> Result<(), NotYet> {
    let writer = &replicas.log_writer;
    let mut empty = 0;
    let mut failed = None;
    for link in replicas.links.all() {
        // Asked anew: what a peer said when it connected may be old.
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
    tracing::info!(%cluster, "founding a cluster");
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

/// Has every node make its replicas, then initialises every shard with them.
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

/// A node's answer to FORM.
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
    /// Why this node belongs to no cluster yet.
    pub(crate) fn lacks_cluster(&self) -> String {
        self.youth.waits.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// An empty node belongs to its peer's cluster from now on, if that has one.
    pub(crate) async fn adopt(&self, peer: &Hello) -> Result<(), Error> {
        let Some(cluster) = peer.cluster.filter(|_| self.identity().cluster().is_none()) else { return Ok(()) };
        self.identity().join(&self.log_writer, peer).await?;
        tracing::info!(%cluster, "joining the cluster of node {}", peer.name);
        Ok(())
    }

    /// FORM: this node belongs to the cluster from now on, and has a replica of every shard.
    pub(crate) async fn serve_form(self: &Arc<Self>, payload: Bytes) -> Result<Bytes, Failed> {
        let cluster = ClusterId::decode(payload)?;
        let to = Belonging { cluster: Some(cluster), founding: false };
        self.identity().belong(&self.log_writer, to).await.map_err(|_| Failed::from(Failure::Refused))?;
        match open_all(self).await {
            Ok(ids) => Ok(Formed { member: self.member(), ids }.encode()),
            Err(error) => {
                tracing::error!(%error, "the replicas of a new cluster cannot be opened");
                Err(Failure::Unavailable.into())
            }
        }
    }
}

/// Sees to it that this node's replica is a member of the shard, for as long as the node runs: a membership that was seen
/// and not committed may go again, and a rebuilt replica has a new id.
pub async fn join(replicas: Arc<Replicas>, shard: ShardId) {
    loop {
        let pause = match try_join(&replicas, shard).await {
            Ok(true) => LOOK_AGAIN,
            Ok(false) => PAUSE,
            Err(Error::Removed) => return,
            Err(error) => {
                tracing::debug!(shard = shard.0, %error, "the replica cannot be opened");
                LOOK_AGAIN
            }
        };
        sleep(pause).await;
    }
}

async fn try_join(replicas: &Arc<Replicas>, shard: ShardId) -> Result<bool, Error> {
    // A replica that was closed is the supervisor's; one that never was is made here.
    if replicas.is_broken(shard) {
        return Ok(false);
    }
    let replica = replicas.open(shard).await?;
    let name = &replicas.identity().name;
    // Nobody tells a replica that it was removed: the last membership that it has seen still names it, and all it notices is silence.
    let had_place = has_place(&replica, replica.id, name);
    if had_place && replica.is_in_touch() {
        return Ok(true);
    }
    // One that leaves is refused, and asks now and then whether it was taken back: the directory tells it nothing more.
    let is_patient = had_place || !replicas.registry().may_have_replicas(name);
    let mut payload = BytesMut::new();
    replica.id.put(&mut payload);
    replicas.member().put(&mut payload);
    let payload = payload.freeze();
    if replica.leads() {
        return Ok(replicas.serve_join(shard, name, payload).await.is_ok());
    }
    // Whoever leads answers; the others say at once that they do not.
    for link in replicas.links.all() {
        let frame = Frame::request(shard.0, 0, Kind::Join, payload.clone());
        if link.call(frame, JOIN_WITHIN).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(is_patient)
}
