//! `Watches/Relay`: the caller writes the heartbeats, and a start can validate a token.

use std::time::Duration;

use futures::channel::mpsc;
use kindred_client::{LinkedDevice, Operator};
use kindred_wire::convert::raw;
use kindred_wire::heartbeats::{HEARTBEAT_MS, Heartbeats};
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::session::v1::WatchAccountRequest;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::token::{Audience, unverified_kid};
use tokio::time::timeout;
use tonic::Streaming;

use crate::support::{Cluster, OPS};
use crate::watches::{describe, leader_reads};

const NOTHING: [&str; 0] = [];

/// A stream to the node in the north.
struct Relayed {
    requests: mpsc::UnboundedSender<pb::RelayRequest>,
    replies: Streaming<pb::RelayReply>,
    heartbeats: Heartbeats,
    /// A watch reports that it is idle after each time that it has read.
    reads: usize,
}

impl Relayed {
    async fn open(cluster: &Cluster) -> Self {
        let (requests, stream) = mpsc::unbounded();
        let replies = pb::watches_client::WatchesClient::new(cluster.channel("north")).relay(stream).await;
        Self { requests, replies: replies.unwrap().into_inner(), heartbeats: Heartbeats::new(HEARTBEAT_MS), reads: 0 }
    }

    async fn with_watch(cluster: &Cluster, phone: &LinkedDevice) -> Self {
        let mut stream = Self::open(cluster).await;
        stream.watch(1, phone, 1, &token(cluster, phone).await);
        assert_eq!(stream.steps_within(2).await, ["1 Valid", "1 started"]);
        stream
    }

    fn send(&self, id: u64, action: Action, token: &str) {
        let watch = Some(pb::MultiplexRequest { id, action: Some(action), ..Default::default() });
        self.requests.unbounded_send(pb::RelayRequest { watch, token: token.into(), ..Default::default() }).unwrap();
    }

    fn watch(&mut self, id: u64, device: &LinkedDevice, from_set_version: u64, token: &str) {
        let request = Some(WatchAccountRequest {
            account: raw(device.account.as_bytes()),
            from_set_version,
            home_region: "north".into(),
            from_record_version: u64::MAX,
        });
        let token_key = unverified_kid(token).unwrap_or_default();
        let start = pb::StartAccountWatch { request, token_key, ..Default::default() };
        self.heartbeats.add(id, &start);
        self.send(id, Action::Account(start), token);
    }

    async fn steps_within(&mut self, seconds: u64) -> Vec<String> {
        let mut steps = Vec::new();
        let reading = async {
            while let Some(reply) = self.replies.message().await.unwrap() {
                let heartbeats = self.heartbeats.apply(&reply);
                self.reads += reply.idle.len();
                for validation in reply.validations {
                    let verdict = format!("{:?}", validation.reply.unwrap().verdict.unwrap());
                    steps.push(format!("{} {}", validation.id, verdict.split('(').next().unwrap()));
                }
                steps.extend(reply.events.into_iter().map(|event| match &event.step {
                    Some(Step::Ended(details)) if details.is_empty() => format!("{} ended", event.id),
                    _ => describe(event),
                }));
                for due in heartbeats {
                    let Some(Event::Heartbeat(heartbeat)) = due.reply.event else { panic!("not a heartbeat") };
                    assert!(!heartbeat.nonce.is_empty() && heartbeat.set_digest.iter().any(|byte| *byte != 0));
                    let trust = if due.is_token_trusted { "" } else { ", untrusted" };
                    steps.push(format!("{} heartbeat {}{trust}", due.id, heartbeat.set_version));
                }
            }
        };
        assert!(timeout(Duration::from_secs(seconds), reading).await.is_err(), "the stream has ended");
        steps
    }
}

async fn token(cluster: &Cluster, device: &LinkedDevice) -> String {
    let renewed = cluster.client(&["north"]).renew_token(device, Audience::Edge, || 0, cluster.request()).await;
    renewed.unwrap().token.unwrap().jwt
}

#[tokio::test(start_paused = true)]
async fn an_idle_watch_reads_nothing_and_its_heartbeats_follow_its_changes() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let mut stream = Relayed::with_watch(&cluster, &phone).await;
    // These shards wake every watch at every entry, such as the one that records the session's activity.
    stream.steps_within(20).await;
    stream.reads = 0;
    assert_eq!(stream.steps_within(150).await, NOTHING);
    assert_eq!(stream.reads, 0);

    stream.watch(2, &phone, 1, "");
    cluster.link("north", &mut phone).await;
    stream.steps_within(1).await;
    cluster.advance(HEARTBEAT_MS);
    assert_eq!(stream.steps_within(1).await, ["1 heartbeat 2", "2 heartbeat 2, untrusted"]);

    [1, 2].into_iter().for_each(|id| stream.send(id, Action::Cancel(pb::CancelWatch {}), ""));
    stream.requests.close_channel();
    while stream.replies.message().await.unwrap().is_some() {}
}

#[tokio::test(start_paused = true)]
async fn a_watch_on_a_replica_that_stops_gets_changes_and_heartbeats_from_the_leader() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let mut stream = Relayed::with_watch(&cluster, &phone).await;
    cluster.groups.freeze_local_reads(cluster.groups.account_shard("north", &phone.account));
    cluster.link("east", &mut phone).await;
    assert_eq!(stream.steps_within(10).await, ["1 change 2"]);
    cluster.advance(HEARTBEAT_MS);
    assert_eq!(stream.steps_within(6).await, ["1 heartbeat 2"]);
}

#[tokio::test(start_paused = true)]
async fn a_watch_follows_its_account_and_ends_without_a_heartbeat_when_the_new_shard_fails() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let mut stream = Relayed::with_watch(&cluster, &phone).await;
    let client = cluster.client(&[OPS]);
    Operator { client: &client, account: &phone.account, request: cluster.request() }.move_to("east").await.unwrap();
    stream.steps_within(5).await;
    cluster.advance(HEARTBEAT_MS);
    assert_eq!(stream.steps_within(2).await, ["1 heartbeat 1"]);
    cluster.groups.set_leaderless(cluster.groups.account_shard("east", &phone.account), Some(3_000));
    assert_eq!(stream.steps_within(2).await, NOTHING);
    cluster.advance(HEARTBEAT_MS);
    assert_eq!(stream.steps_within(25).await, ["1 SHARD_UNAVAILABLE"]);
}

#[tokio::test(start_paused = true)]
async fn a_fresh_shard_does_not_cover_a_watch_that_is_still_reading() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let mut stream = Relayed::with_watch(&cluster, &phone).await;
    let client = cluster.client(&[OPS]);
    cluster.groups.allow_migration_steps(0);
    Operator { client: &client, account: &phone.account, request: cluster.request() }.move_to("east").await.unwrap();
    // The migration stops where neither region answers.
    cluster.groups.allow_migration_steps(2);
    stream.steps_within(1).await;
    cluster.advance(HEARTBEAT_MS);
    assert_eq!(stream.steps_within(20).await, ["1 SHARD_UNAVAILABLE"]);
}

#[tokio::test(start_paused = true)]
async fn validations_share_their_reads_at_the_leader() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let token = token(&cluster, &phone).await;
    let mut stream = Relayed::open(&cluster).await;
    cluster.groups.take_leader_calls();
    (1..=50).for_each(|id| stream.watch(id, &phone, 1, &token));
    assert_eq!(stream.steps_within(1).await.iter().filter(|step| step.ends_with("Valid")).count(), 50);
    let (reads, confirmations) = leader_reads(&cluster);
    assert!(reads.is_empty() && (1..50).contains(&confirmations), "{confirmations} confirmations and {reads:?}");
}

#[tokio::test(start_paused = true)]
async fn a_pairing_overtakes_the_watches_that_resume() {
    const RESUMED: u64 = 200;
    let (cluster, phone) = Cluster::with_account("north").await;
    let mut stream = Relayed::open(&cluster).await;
    let request = Some(WatchAccountRequest {
        account: raw(phone.account.as_bytes()),
        from_set_version: 1,
        home_region: "north".into(),
        from_record_version: u64::MAX,
    });
    let resumed = pb::StartAccountWatch { request, known_set_version: 1, ..Default::default() };
    (1..=RESUMED).for_each(|id| stream.send(id, Action::Account(resumed.clone()), ""));
    // Each of these starts is answered in its first turn.
    stream.send(RESUMED + 1, Action::Ticket(pb::StartTicketWatch::default()), "");
    let steps = stream.steps_within(1).await;
    assert_eq!(steps.len() as u64, RESUMED + 1, "{steps:?}");
    let ahead = steps.iter().take_while(|step| step.ends_with("started")).count() as u64;
    assert!(ahead < RESUMED / 2, "{ahead} watches started first");
}

#[tokio::test(start_paused = true)]
async fn only_a_live_session_gets_events_even_from_a_replica_that_missed_the_unlink() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let live = token(&cluster, &phone).await;
    let unlinked = token(&cluster, &laptop).await;
    let foreign = token(&cluster, &cluster.register("stranger", "north").await).await;
    let shard = cluster.groups.account_shard("north", &phone.account);
    cluster.groups.freeze_local_reads(shard);
    cluster.client(&["north"]).unlink(&phone, &laptop.session, cluster.request()).await.unwrap();
    let mut stream = Relayed::open(&cluster).await;
    let mut start = async |id, from_set_version, token: &str| {
        stream.watch(id, &phone, from_set_version, token);
        stream.steps_within(8).await.join(", ")
    };
    assert_eq!(start(1, 1, &unlinked).await, "1 SignedOut, 1 started, 1 ended");
    assert_eq!(start(2, 1, "garbage").await, "2 Malformed, 2 started, 2 ended");
    assert_eq!(start(3, 1, &foreign).await, "3 INVALID_REQUEST");
    assert_eq!(start(4, 9, &live).await, "4 Valid, 4 started, 4 ended");
    cluster.groups.set_leaderless(shard, Some(3_000));
    assert_eq!(start(5, 1, &live).await, "5 Undetermined, 5 started, 5 ended");
    cluster.groups.set_leaderless(shard, None);
    assert_eq!(start(6, 2, &live).await, "6 Valid, 6 started, 6 change 3");
}
