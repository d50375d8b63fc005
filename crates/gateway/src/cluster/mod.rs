//! Calls to the cluster: connections, health checks and failover.
//!
//! **Invariant:** a write goes to another node only if the previous attempt certainly had no effect. Otherwise the
//! caller gets OUTCOME_UNKNOWN, and decides whether to repeat it.

pub(crate) mod buffer;
mod hang;
mod multiplex;
pub(crate) mod pool;
pub(crate) mod sign_out_hints;

use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use http::uri::PathAndQuery;
use kindred_admission::{CREDIT_METADATA, Credit, Scope, WaitingRoom};
use kindred_health::facts::FactKind;
use kindred_health::steps::GatewayRefusal;
use kindred_wire::net::{Net, channel};
use kindred_wire::nonce;
use kindred_wire::reason::Reason;
use kindred_wire::resend::resend_if_unsent;
use kindred_wire::status::{self, Failure, SCOPE, WHY, causes, root_cause};
use kindred_wire::tls::Expiry;
use kindred_wire::trace::{self, Span};
use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::{Instant, sleep, timeout};
use tonic::metadata::MetadataMap;
use tonic::transport::Channel;
use tonic::{Request, Response, Status};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use self::buffer::Events;
use self::hang::{MonitoredNet, Priority};
use self::multiplex::Multiplexer;
pub(crate) use self::multiplex::WatchStart;
use self::pool::Pool;
use crate::health::Refused;
use crate::rpc::codec::BytesCodec;
use crate::rpc::methods::{Kind, Method};
use crate::{Config, Error};

/// Time for one node to reply, or to start a stream.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(15);
/// The same for a write. The SDKs give up after 10 s, and must learn before that their own network works.
const WRITE_TIMEOUT: Duration = Duration::from_secs(8);
/// No further node is tried this long after the first.
const FAILOVER_TIMEOUT: Duration = Duration::from_secs(20);
const HEALTH_INTERVAL: Duration = Duration::from_secs(1);
const HEALTH_TIMEOUT: Duration = Duration::from_secs(3);
/// A node that answers a health check too late, but within this time, is slow and not cut off.
const HEALTH_LATE_TIMEOUT: Duration = Duration::from_secs(8);
/// A health check that takes this long shows a delay that users notice.
const HEALTH_SLOW: Duration = Duration::from_secs(1);
/// Time for a read while no node answers its health checks. The client must learn why before it gives up.
const CUT_OFF_READ_TIMEOUT: Duration = Duration::from_secs(4);
/// A node that is degraded for this long while another one serves counts as cut off from its peers. The checks of two
/// nodes are not simultaneous, so they differ briefly during an election, and when a shard loses its quorum.
const CUT_OFF_AFTER: Duration = Duration::from_secs(2);
/// The health service that a node reports as serving even if a shard has no quorum.
const ALLOW_DEGRADED: &str = "allow-degraded";

/// The encoded reply messages of a call. A unary call has one.
pub(crate) type Replies = BoxStream<'static, Result<Bytes, Status>>;

pub(crate) struct Cluster {
    net: Arc<dyn Net>,
    /// In order of preference.
    nodes: watch::Sender<Vec<Arc<Node>>>,
    node_connections_max: usize,
    call_timeout: Duration,
}

struct Node {
    address: String,
    /// `None` until the first health check or call.
    is_serving: Mutex<Option<bool>>,
    /// Whether the last health check found that the node answers, but too late, or lacks a shard.
    is_degraded: AtomicBool,
    /// Whether the last health check was answered, but slowly.
    is_slow: AtomicBool,
    urgent_net: Arc<MonitoredNet>,
    other_net: Arc<MonitoredNet>,
    /// A busy node reads the connections that have carried an urgent call before the others.
    urgent_connections: Pool,
    other_connections: Pool,
    /// For the watches that are not multiplexed. They last long, so no call may have to wait behind them.
    watch_connections: Pool,
    has_refused_watch: AtomicBool,
    watches: Multiplexer,
}

impl Cluster {
    pub(crate) fn new(net: Arc<dyn Net>, addresses: &[String], config: &Config) -> Result<Self, Error> {
        let cluster = Self {
            net,
            nodes: watch::Sender::default(),
            node_connections_max: config.node_connections_max,
            call_timeout: config.cluster_timeout.unwrap_or(Duration::MAX),
        };
        cluster.set_addresses(addresses)?;
        Ok(cluster)
    }

    pub(crate) fn set_addresses(&self, addresses: &[String]) -> Result<(), Error> {
        if addresses.is_empty() {
            return Err(Error::NoAddress);
        }
        let before = self.nodes.borrow().clone();
        let node = |address: &String| match before.iter().find(|node| node.address == *address) {
            Some(known) => Ok(known.clone()),
            None => Node::new(&self.net, address, self.node_connections_max).map(Arc::new),
        };
        self.nodes.send_replace(addresses.iter().map(node).collect::<Result<_, _>>()?);
        Ok(())
    }

    /// Calls the first serving node, and others if necessary. Every error has a [`Reason`]. Of the node's metadata,
    /// only the nonce and the credit are returned.
    pub(crate) async fn call(
        &self,
        method: &Method,
        message: Bytes,
        metadata: MetadataMap,
    ) -> Result<Response<Replies>, Status> {
        self.with_failover(&self.best_first(), method, |node| node.call(method, &message, &metadata)).await
    }

    /// Like [`Self::call`], but hands the credit to `room`. Only that of the preferred node counts, because the others
    /// get few calls and may be in another region (P5).
    pub(crate) async fn call_for_credit(
        &self,
        method: &Method,
        message: Bytes,
        metadata: MetadataMap,
        room: &WaitingRoom,
    ) -> Result<Response<Replies>, Status> {
        let nodes = &self.best_first();
        let message = &message;
        let metadata = &metadata;
        let call = self.with_failover(nodes, method, |node| async move {
            let result = node.call(method, message, metadata).await;
            let credit = match &result {
                // A node without admission control states none.
                Ok(response) => credit_of(response.metadata()).or(Some(Credit::Unlimited)),
                Err(error) => credit_of(error.metadata()),
            };
            if nodes.first().is_some_and(|preferred| preferred.address == node.address)
                && let Some(credit) = credit
            {
                room.set_credit(credit);
            }
            result
        });
        let mut response = call.await?;
        response.metadata_mut().remove(CREDIT_METADATA);
        Ok(response)
    }

    /// Like [`Self::call`], for a watch that needs a stream of its own.
    pub(crate) async fn watch(
        &self,
        method: &Method,
        message: Bytes,
        metadata: MetadataMap,
    ) -> Result<Response<Events>, Status> {
        let nodes = self.best_first();
        Box::pin(self.with_failover(&nodes, method, |node| node.watch(method, &message, &metadata))).await
    }

    /// Like [`Self::watch`], on a stream that many watches share.
    pub(crate) async fn watch_shared(&self, method: &Method, start: WatchStart) -> Result<Response<Events>, Status> {
        let nodes = self.best_first();
        Box::pin(self.with_failover(&nodes, method, |node| node.watches.watch(&start))).await
    }

    async fn with_failover<'a, T, F: Future<Output = Result<T, Status>>>(
        &self,
        nodes: &'a [Arc<Node>],
        method: &Method,
        attempt: impl Fn(&'a Node) -> F,
    ) -> Result<T, Status> {
        let started = Instant::now();
        let mut last = None;
        let no_node = || Refused::retryable(GatewayRefusal::NoNode);
        let is_cut_off = method.kind == Kind::Read && !nodes.iter().any(|node| node.can_answer());
        let limit = if is_cut_off { self.call_timeout.min(CUT_OFF_READ_TIMEOUT) } else { self.call_timeout };
        for node in nodes {
            let time_left = limit.saturating_sub(started.elapsed());
            if started.elapsed() > FAILOVER_TIMEOUT || time_left.is_zero() {
                break;
            }
            let span = Span::client(method.full_name());
            span.set_text("kindred.node_address", &node.address);
            let patience = if method.kind == Kind::Write { WRITE_TIMEOUT } else { ATTEMPT_TIMEOUT };
            let result = timeout(patience.min(time_left), span.scope(attempt(node))).await.unwrap_or_else(|_| {
                // A node that passes its health checks is waiting for a shard.
                Err(match method.kind == Kind::Write && patience < time_left && node.can_answer() {
                    true => Failure::new(Reason::OutcomeUnknown).into(),
                    false => late(),
                })
            });
            span.set_rpc(method.full_name(), result.as_ref().err());
            let status = match result {
                Ok(response) => return Ok(response),
                Err(status) => status,
            };
            match Reason::of(&status) {
                // These had no effect, and may be particular to the node.
                Some(Reason::ShardUnavailable) => last = Some(status),
                Some(Reason::Overloaded) if is_node_overloaded(&status) => last = Some(status),
                Some(_) => return Err(status),
                None => {
                    node.record_health(Err(&status));
                    if method.kind == Kind::Write && !is_connect_error(&status) {
                        return Err(no_node().mark(Failure::new(Reason::OutcomeUnknown)));
                    }
                }
            }
        }
        Err(last.unwrap_or_else(|| no_node().mark(unavailable("the gateway cannot reach the cluster"))))
    }

    fn best_first(&self) -> Vec<Arc<Node>> {
        let mut nodes = self.nodes.borrow().clone();
        nodes.sort_by_cached_key(|node| (!node.is_serving(), !node.can_answer()));
        nodes
    }

    /// A connection to each node, in the order in which to try them.
    pub(crate) fn connections(&self) -> Vec<Arc<Channel>> {
        self.best_first().into_iter().filter_map(|node| node.urgent_connections.connection()).collect()
    }

    pub(crate) fn certificate_expiry(&self) -> Option<Expiry> {
        self.net.certificate_expiry()
    }

    /// Checks every node until dropped, so that calls avoid failed nodes and return to the preferred one.
    pub(crate) async fn check_health(&self) {
        let mut changes = self.nodes.subscribe();
        loop {
            let nodes = changes.borrow_and_update().clone();
            tokio::select! {
                _ = futures::future::join_all(nodes.iter().map(|node| self.check_node(node))) => {}
                () = self.close_hung_connections() => {}
                _ = changes.changed() => {}
            }
        }
    }

    async fn check_node(&self, node: &Node) {
        let mut suspected_since: Option<Instant> = None;
        loop {
            if let Some(connection) = node.urgent_connections.connection() {
                node.check_health(&connection).await;
            }
            let serving = self.nodes.borrow().iter().filter(|node| node.is_serving()).count();
            metrics::gauge!(crate::metrics::NODES).set(serving as f64);
            let is_suspected = serving > 0 && node.is_degraded.load(Ordering::Relaxed);
            suspected_since = is_suspected.then(|| suspected_since.unwrap_or_else(Instant::now));
            if let Some(since) = suspected_since.filter(|since| since.elapsed() >= CUT_OFF_AFTER) {
                node.watches.end_stale_streams(since);
            }
            sleep(HEALTH_INTERVAL).await;
        }
    }

    pub(crate) fn can_answer(&self) -> bool {
        self.net.unready_reason().is_none() && self.nodes.borrow().iter().any(|node| node.can_answer())
    }

    /// What is wrong with the way to the nodes.
    pub(crate) fn problem(&self) -> Option<(FactKind, String)> {
        if !self.can_answer() {
            return Some((FactKind::GatewayCutOff, self.net.unready_reason().unwrap_or_default()));
        }
        let best = self.best_first().into_iter().next().filter(|node| node.is_slow.load(Ordering::Relaxed))?;
        Some((FactKind::GatewaySlow, format!("{} takes over {} s", best.address, HEALTH_SLOW.as_secs())))
    }

    pub(crate) fn unready_reasons(&self) -> Vec<String> {
        let none = "no node is serving; check the cluster, its addresses and the gateway's certificate";
        let none = (!self.nodes.borrow().iter().any(|node| node.is_serving())).then(|| none.to_owned());
        self.net.unready_reason().into_iter().chain(none).collect()
    }
}

impl Node {
    fn new(net: &Arc<dyn Net>, address: &str, connections_max: usize) -> Result<Self, Error> {
        // Few watches need a stream of their own, so the shared streams use the same half of the open files.
        let quarter = connections_max / 4;
        channel(net.clone(), address).map_err(|_| Error::Address(address.to_owned()))?;
        let urgent_net = MonitoredNet::new(net, Priority::Urgent);
        let other_net = MonitoredNet::new(net, Priority::Low);
        Ok(Self {
            address: address.to_owned(),
            is_serving: Mutex::new(None),
            is_degraded: AtomicBool::new(false),
            is_slow: AtomicBool::new(false),
            urgent_net: urgent_net.clone(),
            other_net: other_net.clone(),
            urgent_connections: Pool::new(urgent_net.clone(), address, quarter),
            other_connections: Pool::new(other_net.clone(), address, quarter),
            watch_connections: Pool::new(other_net, address, 2 * quarter),
            has_refused_watch: AtomicBool::new(false),
            watches: Multiplexer::new(urgent_net, address.to_owned(), (2 * quarter).max(2)),
        })
    }

    async fn watch(
        &self,
        method: &Method,
        message: &Bytes,
        metadata: &MetadataMap,
    ) -> Result<Response<Events>, Status> {
        if self.watch_connections.is_exhausted() {
            if !self.has_refused_watch.swap(true, Ordering::Relaxed) {
                tracing::warn!(
                    node = %self.address,
                    "no connection to the node has room for a watch; raise the limit on open files"
                );
            }
            let why = "the gateway has no room for another stream to a node; keep the credentials and try again";
            return Err(Refused::retryable(GatewayRefusal::Busy).mark(Failure::new(Reason::Overloaded).with(WHY, why)));
        }
        Ok(Box::pin(self.call(method, message, metadata)).await?.map(buffer::buffered))
    }

    async fn call(
        &self,
        method: &Method,
        message: &Bytes,
        metadata: &MetadataMap,
    ) -> Result<Response<Replies>, Status> {
        let row = kindred_wire::methods::position(method.path).map(|index| &kindred_wire::methods::METHODS[index]);
        let pool = match method.kind {
            Kind::Watch => &self.watch_connections,
            _ if row.is_some_and(|row| !row.is_low_priority()) => &self.urgent_connections,
            _ => &self.other_connections,
        };
        let connection = pool.connection().ok_or_else(|| unavailable("the gateway cannot reach a node"))?;
        resend_if_unsent(|| attempt(connection.clone(), method, metadata.clone(), message.clone())).await
    }

    async fn check_health(&self, connection: &Channel) {
        let started = Instant::now();
        let mut check = pin!(check_service(connection, "", HEALTH_LATE_TIMEOUT));
        let (result, is_degraded) = match timeout(HEALTH_TIMEOUT, &mut check).await {
            Ok(Ok(true)) => (Ok(()), false),
            Ok(Ok(false)) => {
                let is_degraded = check_service(connection, ALLOW_DEGRADED, HEALTH_TIMEOUT).await.unwrap_or(false);
                (Err(Status::unavailable("the node is not ready")), is_degraded)
            }
            Ok(Err(status)) => (Err(status), false),
            Err(_) => {
                // Calls prefer other nodes from now on. One that was already slow is likely to answer again.
                self.is_degraded.store(self.is_slow.load(Ordering::Relaxed), Ordering::Relaxed);
                self.record_health(Err(&late()));
                (Err(late()), check.await.is_ok())
            }
        };
        self.is_slow.store((result.is_ok() || is_degraded) && started.elapsed() >= HEALTH_SLOW, Ordering::Relaxed);
        self.is_degraded.store(is_degraded, Ordering::Relaxed);
        self.record_health(result.as_ref().copied());
    }

    fn is_serving(&self) -> bool {
        *self.is_serving.lock() == Some(true)
    }

    fn can_answer(&self) -> bool {
        self.is_serving() || self.is_degraded.load(Ordering::Relaxed)
    }

    fn record_health(&self, result: Result<(), &Status>) {
        let is_news = self.is_serving.lock().replace(result.is_ok()) != Some(result.is_ok());
        match result {
            Ok(()) if is_news => tracing::info!(node = %self.address, "node is serving"),
            Err(status) if is_news => tracing::warn!(node = %self.address, error = %root_cause(status), "node failed"),
            _ => {}
        }
    }
}

/// Whether the node reports `service` as serving.
async fn check_service(connection: &Channel, service: &str, limit: Duration) -> Result<bool, Status> {
    let request = || HealthCheckRequest { service: service.to_owned() };
    let check = || async { HealthClient::new(connection.clone()).check(request()).await };
    let reply = timeout(limit, resend_if_unsent(check)).await.map_err(|_| late())??;
    Ok(reply.get_ref().status() == ServingStatus::Serving)
}

async fn attempt(
    connection: Arc<Channel>,
    method: &Method,
    metadata: MetadataMap,
    message: Bytes,
) -> Result<Response<Replies>, Status> {
    let mut headers = metadata.into_headers();
    trace::inject(&mut headers);
    let request = Request::from_parts(MetadataMap::from_headers(headers), tonic::Extensions::new(), message);
    let mut grpc = tonic::client::Grpc::new(Channel::clone(&connection));
    grpc.ready().await.map_err(|error| Status::from_error(error.into()))?;
    let path = PathAndQuery::from_static(method.path);
    let (metadata, replies) = if method.kind == Kind::Watch {
        let (metadata, events, _) = grpc.server_streaming(request, path, BytesCodec::any()).await?.into_parts();
        let events = events.inspect(move |_| {
            let _kept = &connection;
        });
        (metadata, events.boxed())
    } else {
        let (metadata, reply, _) = grpc.unary(request, path, BytesCodec::any()).await?.into_parts();
        (metadata, stream::iter([Ok(reply)]).boxed())
    };
    let mut response = nonce::reply(replies, &nonce::from_reply(&metadata).unwrap_or_default());
    if let Some(credit) = metadata.get(CREDIT_METADATA) {
        response.metadata_mut().insert(CREDIT_METADATA, credit.clone());
    }
    Ok(response)
}

fn late() -> Status {
    Status::deadline_exceeded("no reply in time")
}

fn credit_of(metadata: &MetadataMap) -> Option<Credit> {
    Credit::parse(metadata.get(CREDIT_METADATA)?.to_str().ok()?)
}

/// A failure of the gateway, after which the same call can be repeated.
pub(crate) fn unavailable(cause: &str) -> Status {
    Failure::new(Reason::ShardUnavailable).with(WHY, format!("{cause}; keep the credentials and try again")).into()
}

/// Whether another node may have room. Repeating a call that its shard refused would multiply that shard's load.
fn is_node_overloaded(error: &Status) -> bool {
    let is_storm = matches!(credit_of(error.metadata()), Some(Credit::PerSecond(_)));
    !is_storm && status::metadata(error).get(SCOPE).is_none_or(|scope| scope == Scope::Node.name())
}

/// Whether the call failed before there was a connection to send it on.
fn is_connect_error(status: &Status) -> bool {
    causes(status).any(|error| error.is::<tonic::ConnectError>())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Ownership;
    use crate::rpc::methods::{LIST_SESSIONS, find};

    #[tokio::test(start_paused = true)]
    async fn a_call_that_no_node_answers_fails_before_the_sdks_give_up() {
        let config = Config::new(Ownership::OpenRegistration);
        let cluster = Cluster::new(Arc::new(kindred_wire::net::Tcp), &["127.0.0.1:1".to_owned()], &config).unwrap();
        let nodes = cluster.best_first();
        let reason = async |method| {
            let call = cluster.with_failover(&nodes, method, |_| std::future::pending::<Result<(), Status>>());
            Reason::of(&timeout(Duration::from_secs(9), call).await.unwrap().unwrap_err())
        };
        assert_eq!(reason(&LIST_SESSIONS).await, Some(Reason::ShardUnavailable));
        nodes[0].record_health(Ok(()));
        let write = find("/kindred.pairing.v1.Pairing/OpenTicket", &[]).unwrap();
        assert_eq!((reason(write).await, nodes[0].is_serving()), (Some(Reason::OutcomeUnknown), true));
    }
}
