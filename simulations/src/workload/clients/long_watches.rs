//! Account watches that stay on their node until it ends them or the connection breaks, so that they meet partitions
//! and heartbeats. Each account has one that alternates between its own call and `Watches/Multiplex`, and one on
//! `Watches/Relay`, whose heartbeats come from the code that the public gateway runs.
//!
//! They record their waits as [`kindred_check::timeline::watch_waits`] requires, for the checkers of I46 and I59.

use std::time::Duration;

use futures::future::join_all;
use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_check::timeline::watch_waits::CLIENT_SUFFIX;
use kindred_check::{Answer, Operation, WatchEvent};
use kindred_recorder::watch_event;
use kindred_wire::calls::RpcChannel;
use kindred_wire::convert::raw;
use kindred_wire::heartbeats::Heartbeats;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::edge::v1::watches_client::WatchesClient;
use kindred_wire::pb::edge::v1::{MultiplexEvent, MultiplexRequest, RelayRequest, StartAccountWatch};
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::{WatchAccountReply, WatchAccountRequest};
use kindred_wire::reason::Reason;
use kindred_wire::status::from_details;
use rand::RngExt as _;
use rand::rngs::StdRng;
use tokio::time::{sleep, timeout};
use tonic::Status;

use super::Clients;
use super::account::SimAccount;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 8_000;
const RELAY_RNG_STREAM: u64 = 8_500;
/// Far shorter than a gateway's, so that every fault meets heartbeats.
const RELAY_HEARTBEAT_MS: u64 = 3_000;
const START_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Above the interval of the heartbeats, so that some resumed watches begin with one.
const SINCE_HEARTBEAT_MS_MAX: u64 = 40_000;

type Replies = BoxStream<'static, Result<WatchAccountReply, Status>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    WatchAccount,
    Multiplex,
    Relay,
}

/// Runs the watches of each account, if the scenario asks for them.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let accounts = (0..spec.accounts).filter(|_| spec.has_long_watches);
    let watches = accounts.flat_map(|index| {
        let first = if index.is_multiple_of(2) { Method::Multiplex } else { Method::WatchAccount };
        [(first, RNG_STREAM), (Method::Relay, RELAY_RNG_STREAM)]
            .map(|(method, stream)| Box::pin(run_watch(clients, index, method, spec.rng(stream + index as u64))))
    });
    join_all(watches).await;
}

async fn run_watch(clients: &Clients, index: usize, mut method: Method, mut rng: StdRng) {
    let sim_account = clients.registered(index).await;
    // The first watch is outside the account's home region, so that cutting off its node does not stop the writes.
    let mut node = index + 1;
    let mut version = 0;
    let kind = if method == Method::Relay { "/relay" } else { "" };
    let actor = format!("{}{kind}{CLIENT_SUFFIX}", sim_account.name);
    loop {
        let account = raw(sim_account.account.as_bytes());
        let request = WatchAccountRequest { account, from_set_version: version, ..Default::default() };
        let since_heartbeat_ms = if version == 0 { 0 } else { rng.random_range(0..SINCE_HEARTBEAT_MS_MAX) };
        let start = async {
            let channel = clients.channel(node)?;
            let start = |request| StartAccountWatch {
                request: Some(request),
                known_set_version: version,
                since_heartbeat_ms,
                ..Default::default()
            };
            match method {
                Method::WatchAccount => {
                    Some(SessionClient::new(channel).watch_account(request).await.ok()?.into_inner().boxed())
                }
                Method::Multiplex => start_multiplexed(channel, start(request)).await,
                Method::Relay => start_relayed(channel, start(request)).await,
            }
        };
        if let Ok(Some(mut replies)) = timeout(START_TIMEOUT, start).await {
            while let Some(event) = next_event(&sim_account, &actor, version, &mut replies).await {
                if matches!(event, WatchEvent::Deleted { .. }) {
                    return;
                }
                version = event.set_version();
            }
        }
        node = rng.random_range(0..64);
        method = match method {
            Method::WatchAccount => Method::Multiplex,
            Method::Multiplex => Method::WatchAccount,
            Method::Relay => Method::Relay,
        };
        sleep(RETRY_DELAY).await;
    }
}

async fn start_multiplexed(channel: RpcChannel, start: StartAccountWatch) -> Option<Replies> {
    let request = MultiplexRequest { id: 1, action: Some(Action::Account(start)), ..Default::default() };
    let replies = WatchesClient::new(channel).multiplex(stream::iter([request])).await.ok()?.into_inner();
    let mut events = replies.map_ok(|reply| stream::iter(reply.events).map(Ok::<_, Status>)).try_flatten().boxed();
    let Step::Started(_) = events.next().await?.ok()?.step? else { return None };
    Some(events.map(|event| decode(event?)).boxed())
}

async fn start_relayed(channel: RpcChannel, start: StartAccountWatch) -> Option<Replies> {
    let mut heartbeats = Heartbeats::new(RELAY_HEARTBEAT_MS);
    heartbeats.add(1, &start);
    let watch = Some(MultiplexRequest { id: 1, action: Some(Action::Account(start)), ..Default::default() });
    let request = RelayRequest { watch, ..Default::default() };
    let replies = WatchesClient::new(channel).relay(stream::iter([request])).await.ok()?.into_inner();
    let mut replies = replies.map_ok(move |reply| (heartbeats.apply(&reply), reply.events)).boxed();
    let (due, mut events) = replies.next().await?.ok()?;
    let Step::Started(_) = events.first()?.step.as_ref()? else { return None };
    events.remove(0);
    let replies = stream::iter([Ok((due, events))]).chain(replies).map_ok(|(due, events)| {
        stream::iter(events.into_iter().map(decode).chain(due.into_iter().map(|heartbeat| Ok(heartbeat.reply))))
    });
    Some(replies.try_flatten().boxed())
}

fn decode(event: MultiplexEvent) -> Result<WatchAccountReply, Status> {
    match event.step {
        Some(Step::Reply(reply)) => kindred_wire::codec::read(reply),
        Some(Step::Ended(details)) => Err(from_details(details)),
        _ => Err(Status::unknown("the watch has already started")),
    }
}

/// Records the wait for the next event. Returns `None` once the watch has ended.
async fn next_event(sim_account: &SimAccount, actor: &str, version: u64, replies: &mut Replies) -> Option<WatchEvent> {
    let recorder = &sim_account.clients.run_state.recorder;
    let pending = recorder.call(actor, Operation::Watch { account: sim_account.account.to_string(), from: version });
    loop {
        match replies.next().await? {
            Ok(reply) => {
                let Some(event) = reply.event.and_then(watch_event) else { continue };
                let set_version = Some(event.set_version());
                let told = vec![event.clone()];
                recorder.ok(pending, Answer { set_version, told, ..Answer::default() });
                return Some(event);
            }
            Err(status) => {
                // Only a node's own error has a reason. The loss of a connection says nothing about the node.
                if Reason::of(&status).is_some() {
                    recorder.unknown(pending);
                }
                return None;
            }
        }
    }
}
