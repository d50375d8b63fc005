//! The same number of subscribers on etcd watches and on Redis Pub/Sub.

use std::cell::{Cell, RefCell};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{HeaderMap, HeaderValue};
use prost::Message as _;
use redis::aio::MultiplexedConnection;
use tokio::sync::Semaphore;
use tokio::task::spawn_local;
use tokio::time::{Instant, timeout};

use super::args::{Args, Phase, System};
use super::meter::{Meter, arrivals};
use super::network::address;
use super::report::{Figure, Round};
use super::transport::{Connection, Endpoint};
use crate::compare::peers::etcd::{Etcd, proto};
use crate::compare::peers::process::{find, missing_programs_error};
use crate::compare::peers::redis::Redis;
use crate::compare::peers::store::{Store as _, Table};
use crate::loadgen::stats::CallStats;

const CONNECT_CONCURRENCY: usize = 64;
/// For one connection's subscriptions, and for one delivery.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The messages that a subscriber has received and the benchmark has not yet matched with a write.
type Inbox = Rc<Semaphore>;

pub(super) fn check_installed(systems: &[System]) -> anyhow::Result<()> {
    systems.iter().try_for_each(|system| program(*system).map(drop))
}

/// The server of a system other than Kindred. The error names the package to install.
fn program(system: System) -> anyhow::Result<Option<PathBuf>> {
    let (name, package) = match system {
        System::Kindred | System::Baseline => return Ok(None),
        System::Etcd => ("etcd", "etcd-server"),
        System::Redis => ("redis-server", "redis-server"),
    };
    find(name, &[]).map(Some).ok_or_else(|| missing_programs_error(&[(name, package)]))
}

pub(super) async fn measure(args: &Args, system: System, name: &str, round: &mut Round) -> anyhow::Result<()> {
    // Declared before the servers so that it is dropped after them.
    let temporary = tempfile::Builder::new().prefix("kindred-peers-").tempdir()?;
    let dir = args.local.data.as_deref().unwrap_or(temporary.path()).join(name);
    let mut peer = Peer::start(system, &dir, args.devices).await?;
    let meter = Meter::new(peer.pids(), None);
    let rest = async |name| meter.rest(name, args.settling_time(), args.phase_length()).await;
    let empty = if args.has(Phase::Idle) { Some(rest("empty").await) } else { None };

    let subscribers: Vec<(String, Inbox)> =
        (0..args.devices as usize).map(|number| (Table::Account.key(number), Rc::new(Semaphore::new(0)))).collect();
    let connections = (0..).zip(subscribers.chunks(args.devices_per_connection as usize));
    let subscribed = stream::iter(connections).map(|(number, subscribers)| {
        let subscribed = timeout(TIMEOUT, peer.subscribe(number, subscribers));
        async { subscribed.await.context("subscribe")? }
    });
    subscribed.buffer_unordered(CONNECT_CONCURRENCY).try_collect::<()>().await?;
    if let Some(empty) = empty {
        round.record_idle(&empty, &rest("idle").await, subscribers.len());
    }
    if args.has(Phase::Unlink) {
        let (stats, _) = meter.measure("delivery", deliver(args, &peer, &subscribers)).await;
        let stats = stats?;
        round.record_latency([Figure::DeliveryP50, Figure::DeliveryP99], &stats);
        ensure!(stats.failed() == 0, "deliveries failed: {:?}", stats.errors);
    }
    ensure!(subscribers.iter().all(|(_, inbox)| !inbox.is_closed()), "a subscription has ended");
    ensure!(subscribers.iter().all(|(_, inbox)| inbox.available_permits() == 0), "a message came without a write");
    peer.check().await
}

/// Writes to one subscriber after the other, at the rate of the unlinks.
async fn deliver(args: &Args, peer: &Peer, subscribers: &[(String, Inbox)]) -> anyhow::Result<CallStats> {
    let stats = RefCell::new(CallStats::new()?);
    let writes = Cell::new(0);
    let write = async |scheduled: Instant| {
        let (key, inbox) = &subscribers[writes.replace(writes.get() + 1) % subscribers.len()];
        let received = async {
            inbox.acquire().await.map_err(|_| "the subscription has ended".to_owned())?.forget();
            Ok(scheduled.elapsed())
        };
        match timeout(TIMEOUT, async { futures::try_join!(peer.write(key), received) }).await {
            Ok(Ok(((), latency))) => stats.borrow_mut().record(latency, None),
            Ok(Err(cause)) => stats.borrow_mut().record_error(cause),
            Err(_) => stats.borrow_mut().record_error("timed out".to_owned()),
        }
    };
    arrivals(args.unlinks.into(), 3, |at| at < args.phase_length(), write).await;
    Ok(stats.into_inner())
}

enum Peer {
    /// With its leader's address.
    Etcd(Etcd, Rc<Endpoint>),
    /// With the publisher's connection.
    Redis(Box<Redis>, MultiplexedConnection),
}

impl Peer {
    async fn start(system: System, dir: &Path, subscribers: u32) -> anyhow::Result<Self> {
        let program = program(system)?.context("Kindred is not a peer")?;
        if system == System::Etcd {
            let etcd = Etcd::start(&program, dir, 1).await?;
            let leader = Endpoint::plaintext(etcd.addresses[etcd.leader()].parse()?);
            return Ok(Self::Etcd(etcd, Rc::new(leader)));
        }
        let mut redis = Redis::start(&program, dir).await?;
        redis.prepare(1).await?;
        let publisher = redis.connection(0).map_err(anyhow::Error::msg)?;
        // Redis refuses a value above its limit on open files, so the default stays if it is enough.
        if subscribers > 9_000 {
            let limit = rustix::process::getrlimit(rustix::process::Resource::Nofile).current.unwrap_or(u64::MAX);
            let clients = (u64::from(subscribers) + 64).min(limit - 64);
            redis::cmd("CONFIG").arg("SET").arg("maxclients").arg(clients).exec_async(&mut publisher.clone()).await?;
        }
        Ok(Self::Redis(Box::new(redis), publisher))
    }

    /// Opens the connection with the given number, and fills its subscribers' inboxes from then on.
    async fn subscribe(&self, number: u32, subscribers: &[(String, Inbox)]) -> anyhow::Result<()> {
        match self {
            Self::Etcd(_, leader) => {
                let connection = Connection::new(leader.clone(), address(number));
                for (key, inbox) in subscribers {
                    watch_key(&connection, key, inbox.clone()).await?;
                }
            }
            Self::Redis(redis, _) => {
                let mut connection = redis.client.get_async_pubsub().await?;
                let subscribers = subscribers.to_vec();
                for (channel, _) in &subscribers {
                    connection.subscribe(channel).await?;
                }
                spawn_local(async move {
                    let mut messages = connection.on_message();
                    while let Some(message) = messages.next().await {
                        let recipients = subscribers.iter().filter(|(key, _)| key == message.get_channel_name());
                        recipients.for_each(|(_, inbox)| inbox.add_permits(1));
                    }
                    subscribers.iter().for_each(|(_, inbox)| inbox.close());
                });
            }
        }
        Ok(())
    }

    async fn write(&self, key: &str) -> Result<(), String> {
        match self {
            Self::Etcd(etcd, _) => etcd.load(0, Table::Account, vec![key.to_owned()]).await,
            Self::Redis(_, publisher) => {
                let mut publish = redis::cmd("PUBLISH");
                publish.arg(key).arg(Table::Account.record());
                publish.exec_async(&mut publisher.clone()).await.map_err(|error| error.to_string())
            }
        }
    }

    fn pids(&self) -> Vec<u32> {
        match self {
            Self::Etcd(etcd, _) => etcd.pids(),
            Self::Redis(redis, _) => redis.pids(),
        }
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        match self {
            Self::Etcd(etcd, _) => etcd.check().await,
            Self::Redis(redis, _) => redis.check().await,
        }
    }
}

/// Starts a watch on a stream of its own. etcd keeps it after the request's end.
async fn watch_key(connection: &Connection, key: &str, inbox: Inbox) -> anyhow::Result<()> {
    let mut headers = HeaderMap::new();
    headers.insert("content-type", HeaderValue::from_static("application/grpc"));
    headers.insert("te", HeaderValue::from_static("trailers"));
    let request =
        proto::WatchRequest { create_request: Some(proto::WatchCreateRequest { key: key.to_owned().into() }) };
    let (_, mut replies) = connection.send("etcdserverpb.Watch/Watch", headers, &request.encode_to_vec()).await?;
    let first = replies.next::<proto::WatchResponse>().await?;
    ensure!(first.is_some_and(|first| first.created && !first.canceled), "etcd refused a watch");
    spawn_local(async move {
        while let Ok(Some(reply)) = replies.next::<proto::WatchResponse>().await {
            inbox.add_permits(reply.events.len());
        }
        inbox.close();
    });
    Ok(())
}
