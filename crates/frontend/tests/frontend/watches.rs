//! Idle watches cost no reads of their own, and many share one stream.

use std::time::Duration;

use futures::channel::mpsc;
use futures::future::join_all;
use kindred_client::Operator;
use kindred_core::id::AccountId;
use kindred_core::model::Requester;
use kindred_frontend::ServiceLimits;
use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_event::Step;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event as TicketEvent;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::pairing::v1::{OpenTicketReply, WatchTicketReply, WatchTicketRequest};
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::nonces_client::NoncesClient;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::{GetNonceRequest, WatchAccountReply, WatchAccountRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::{from_details, metadata};
use kindred_wire::token::{Audience, unverified_kid};
use prost::Message as _;
use tokio::time::timeout;
use tonic::Streaming;

use crate::support::{Cluster, OPS, default_limits};

const WATCHES: u64 = 50;

/// A `Multiplex` stream to the node in the north.
struct Multiplexed {
    requests: mpsc::UnboundedSender<pb::MultiplexRequest>,
    replies: Streaming<pb::MultiplexReply>,
}

impl Multiplexed {
    async fn open(cluster: &Cluster) -> Self {
        let (requests, stream) = mpsc::unbounded();
        let replies = pb::watches_client::WatchesClient::new(cluster.channel("north")).multiplex(stream).await;
        Self { requests, replies: replies.unwrap().into_inner() }
    }

    fn send(&self, id: u64, action: Action) {
        self.requests.unbounded_send(pb::MultiplexRequest { id, action: Some(action), ..Default::default() }).unwrap();
    }

    /// Starts a watch for a caller that knows `version`.
    fn watch_account(&self, id: u64, account: &AccountId, version: u64, token_key: &str) {
        let request = Some(WatchAccountRequest {
            account: raw(account.as_bytes()),
            from_set_version: version,
            home_region: "north".into(),
            from_record_version: 0,
        });
        let token_key = token_key.into();
        let start = pb::StartAccountWatch { request, known_set_version: version, token_key, since_heartbeat_ms: 0 };
        self.send(id, Action::Account(start));
    }

    fn watch_ticket(&self, id: u64, opened: &OpenTicketReply, seen_version: Option<u64>) {
        let access = Some(Access::WatchSecret(opened.watch_secret.clone()));
        let request = Some(WatchTicketRequest { ticket: opened.ticket.clone(), access });
        self.send(id, Action::Ticket(pb::StartTicketWatch { request, seen_version, with_listing: true }));
    }

    /// The events of the next `seconds`, ordered by watch.
    async fn events_within(&mut self, seconds: u64) -> Vec<pb::MultiplexEvent> {
        let mut events = Vec::new();
        let reading = async {
            while let Some(reply) = self.replies.message().await.unwrap() {
                events.extend(reply.events);
            }
        };
        assert!(timeout(Duration::from_secs(seconds), reading).await.is_err(), "the stream has ended");
        events.sort_by_key(|event| event.id);
        events
    }

    /// Like [`Self::events_within`] for watches of unscanned tickets: each offer's watch, and its reference's window.
    async fn offers_within(&mut self, seconds: u64) -> Vec<(u64, u8)> {
        let offer = |event: pb::MultiplexEvent| match event.step.unwrap() {
            Step::Reply(reply) => match WatchTicketReply::decode(reply).unwrap().event.unwrap() {
                TicketEvent::Offered(offered) => Some((event.id, offered.reference[17])),
                other => panic!("{other:?}"),
            },
            _ => None,
        };
        self.events_within(seconds).await.into_iter().filter_map(offer).collect()
    }

    /// Like [`Self::events_within`] for watches of accounts, as text.
    async fn steps_within(&mut self, seconds: u64) -> Vec<String> {
        self.events_within(seconds).await.into_iter().map(describe).collect()
    }
}

pub fn describe(event: pb::MultiplexEvent) -> String {
    let step = match event.step.unwrap() {
        Step::Started(_) => "started".to_owned(),
        Step::Ended(details) => Reason::of(&from_details(details)).unwrap().name().to_owned(),
        Step::Reply(reply) => match WatchAccountReply::decode(reply).unwrap().event.unwrap() {
            Event::Change(change) => format!("change {}", change.version),
            Event::Heartbeat(_) => format!("heartbeat, trusted: {}", event.token_trusted),
            other => format!("{other:?}"),
        },
    };
    format!("{} {step}", event.id)
}

fn for_each_watch(step: &str) -> Vec<String> {
    (1..=WATCHES).map(|id| format!("{id} {step}")).collect()
}

async fn many_watches(cluster: &Cluster, account: &AccountId) -> Multiplexed {
    let mut stream = Multiplexed::open(cluster).await;
    (1..=WATCHES).for_each(|id| stream.watch_account(id, account, 1, ""));
    assert_eq!(stream.steps_within(1).await, for_each_watch("started"));
    stream
}

/// The leader's reads since the previous call, other than those of the shards' monitors, and the number of those.
pub fn leader_reads(cluster: &Cluster) -> (Vec<String>, usize) {
    let reads = cluster.groups.take_leader_calls().into_iter().filter(|call| call.starts_with("read"));
    let (checks, others): (Vec<_>, Vec<_>) = reads.partition(|call| call == "read Nonce");
    (others, checks.len())
}

#[tokio::test(start_paused = true)]
async fn idle_account_watches_share_one_read_a_second_which_ends_with_them() {
    let (cluster, phone) = Cluster::with_account("north").await;
    cluster.groups.take_leader_calls();
    let mut stream = many_watches(&cluster, &phone.account).await;
    assert!(stream.steps_within(29).await.is_empty());
    cluster.advance(30_000);
    assert_eq!(stream.steps_within(1).await, for_each_watch("heartbeat, trusted: false"));
    let (reads, checks) = leader_reads(&cluster);
    assert!(reads.is_empty() && (1..=31).contains(&checks), "{checks} checks and {reads:?}");

    (1..=WATCHES).for_each(|id| stream.send(id, Action::Cancel(pb::CancelWatch {})));
    stream.steps_within(1).await;
    cluster.groups.take_leader_calls();
    assert!(stream.steps_within(60).await.is_empty());
    assert_eq!(leader_reads(&cluster), (Vec::new(), 0));
}

#[tokio::test(start_paused = true)]
async fn an_unscanned_ticket_costs_no_read_at_the_leader_and_is_repeated_for_a_caller_that_resumes() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let mut stream = Multiplexed::open(&cluster).await;
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    stream.watch_ticket(1, &opened, Some(1));
    stream.watch_ticket(2, &opened, None);
    assert_eq!(stream.offers_within(29).await, [(1, 0), (2, 0)]);
    cluster.groups.take_leader_calls();
    cluster.advance(30_000);
    assert_eq!(stream.offers_within(30).await, [(1, 0)]);
    // These shards wake every watch at every entry, so the rotation must be due before the watches run.
    cluster.advance(30_000);
    tokio::time::advance(Duration::from_secs(2)).await;
    assert_eq!(stream.offers_within(19).await, [(1, 1), (2, 1)]);
    assert_eq!(leader_reads(&cluster).0, [""; 0]);

    // The replica's clock has not advanced, so the leader must say which reference is current.
    assert_eq!(stream.offers_within(2).await, []);
    assert_eq!(leader_reads(&cluster).0, ["read Ticket"; 2]);
}

#[tokio::test(start_paused = true)]
async fn ticket_watches_that_start_in_the_same_second_read_together() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["north"]);
    let mut stream = Multiplexed::open(&cluster).await;
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    stream.watch_ticket(1, &opened, Some(1));
    tokio::time::sleep(Duration::from_millis(600)).await;
    stream.watch_ticket(2, &opened, Some(1));
    assert_eq!(stream.offers_within(28).await, [(1, 0), (2, 0)]);
    cluster.advance(30_000);
    // The next wait ends before the second watch is 30 s old.
    tokio::time::sleep(Duration::from_millis(700)).await;
    assert_eq!(stream.offers_within(1).await, [(1, 0), (2, 0)]);
}

#[tokio::test(start_paused = true)]
async fn a_replica_that_missed_the_scan_does_not_repeat_the_qr_code() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let mut stream = Multiplexed::open(&cluster).await;
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    stream.watch_ticket(1, &opened, Some(1));
    assert_eq!(stream.offers_within(27).await, [(1, 0)]);
    // The repeat falls between the monitor's verdict and the watch's first poll.
    tokio::time::sleep(Duration::from_millis(500)).await;
    cluster.groups.all().into_iter().for_each(|shard| cluster.groups.freeze_local_reads(shard));
    cluster.advance(27_000);
    client.scan(&mut phone, &opened.reference, cluster.request()).await.unwrap();
    let events: Vec<_> = stream.events_within(20).await.into_iter().filter_map(|event| event.step).collect();
    let [Step::Reply(only)] = &events[..] else { panic!("{events:?}") };
    assert!(matches!(WatchTicketReply::decode(only.clone()).unwrap().event, Some(TicketEvent::Scanned(_))));
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_has_the_nonce_of_the_accounts_shard() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let mut stream = Multiplexed::open(&cluster).await;
    stream.watch_account(1, &phone.account, 1, "");
    stream.steps_within(1).await;
    cluster.advance(30_000);
    let Some(Step::Reply(reply)) = stream.events_within(30).await.remove(0).step else { panic!("no reply") };
    let Some(Event::Heartbeat(heartbeat)) = WatchAccountReply::decode(reply).unwrap().event else { panic!("no beat") };
    let request =
        GetNonceRequest { subject: Some(Subject::Account(raw(phone.account.as_bytes()))), ..Default::default() };
    let asked = NoncesClient::new(cluster.channel("north")).get_nonce(request).await.unwrap().into_inner();
    assert!(!asked.nonce.is_empty());
    assert_eq!(heartbeat.nonce, asked.nonce);
}

#[tokio::test(start_paused = true)]
async fn watches_on_a_replica_that_stops_get_every_change_from_the_leader() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let mut stream = many_watches(&cluster, &phone.account).await;
    cluster.groups.freeze_local_reads(cluster.groups.account_shard("north", &phone.account));
    cluster.link("east", &mut phone).await;
    assert_eq!(stream.steps_within(10).await, for_each_watch("change 2"));

    // The replica is behind this caller, so it cannot start its watch.
    cluster.groups.take_leader_calls();
    stream.watch_account(WATCHES + 1, &phone.account, 2, "");
    assert_eq!(stream.steps_within(1).await, [format!("{} started", WATCHES + 1)]);
    assert!(leader_reads(&cluster).0.contains(&"read Account".to_owned()));
}

#[tokio::test(start_paused = true)]
async fn watches_that_start_just_after_a_write_wait_for_the_follower() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let mut stream = Multiplexed::open(&cluster).await;
    cluster.groups.all().into_iter().for_each(|shard| cluster.groups.freeze_local_reads(shard));
    cluster.link("north", &mut phone).await;
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    cluster.groups.take_leader_calls();
    stream.watch_account(1, &phone.account, 2, "");
    stream.watch_ticket(2, &opened, Some(1));
    tokio::time::sleep(Duration::from_millis(25)).await;
    cluster.groups.catch_up_local_reads();
    let events = stream.events_within(1).await;
    assert_eq!(events.iter().filter(|event| matches!(event.step, Some(Step::Started(_)))).count(), 2);
    assert_eq!(leader_reads(&cluster).0, [""; 0]);
}

#[tokio::test(start_paused = true)]
async fn an_election_costs_no_reads_and_an_outage_ends_the_watches_without_a_heartbeat() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let mut stream = many_watches(&cluster, &phone.account).await;
    let shard = cluster.groups.account_shard("north", &phone.account);
    cluster.groups.take_leader_calls();
    for outage_seconds in [1, 10] {
        cluster.groups.set_leaderless(shard, Some(3_000));
        assert!(stream.steps_within(outage_seconds).await.is_empty());
        cluster.groups.set_leaderless(shard, None);
        assert!(stream.steps_within(2).await.is_empty());
        assert_eq!(leader_reads(&cluster).0, [""; 0]);
    }
    cluster.groups.set_leaderless(shard, Some(3_000));
    assert!(stream.steps_within(2).await.is_empty());
    cluster.advance(30_000);
    assert_eq!(stream.steps_within(25).await, for_each_watch("SHARD_UNAVAILABLE"));
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_cannot_read_its_account_ends_although_its_shard_is_available() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let client = cluster.client(&[OPS]);
    let mut stream = Multiplexed::open(&cluster).await;
    stream.watch_account(1, &phone.account, 1, "");
    assert_eq!(stream.steps_within(1).await, ["1 started"]);
    cluster.groups.allow_migration_steps(0);
    Operator { client: &client, account: &phone.account, request: cluster.request() }.move_to("east").await.unwrap();
    // The migration stops where neither region answers.
    cluster.groups.allow_migration_steps(2);
    assert_eq!(stream.steps_within(32).await.pop().as_deref(), Some("1 SHARD_UNAVAILABLE"));
}

#[tokio::test(start_paused = true)]
async fn a_watch_that_cannot_read_its_ticket_ends_however_slowly_its_reads_fail() {
    let (cluster, _) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let mut stream = Multiplexed::open(&cluster).await;
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    stream.watch_ticket(1, &opened, None);
    assert_eq!(stream.offers_within(1).await.len(), 1);
    for shard in cluster.groups.all() {
        cluster.groups.fail_queries(shard, Some(ShardError::Unavailable { retry_after_ms: 1_000 }));
    }
    assert_eq!(stream.steps_within(41).await, ["1 SHARD_UNAVAILABLE"]);
}

#[tokio::test(start_paused = true)]
async fn the_start_of_a_multiplexed_watch_has_the_deadline_of_a_call() {
    let limits = ServiceLimits { call_timeout: Duration::from_millis(10), ..default_limits() };
    let cluster = Cluster::start_with_limits(limits).await;
    let mut stream = Multiplexed::open(&cluster).await;
    // The node waits longer than that for its replica to catch up with this caller.
    stream.watch_account(1, &AccountId::new(b"nobody").unwrap(), 1, "");
    assert_eq!(stream.steps_within(1).await, ["1 OUTCOME_UNKNOWN"]);
}

#[tokio::test(start_paused = true)]
async fn a_heartbeat_vouches_only_for_a_key_that_verifies_tokens() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let renewed = cluster.client(&["north"]).renew_token(&phone, Audience::Edge, || 0, cluster.request()).await;
    let mut stream = Multiplexed::open(&cluster).await;
    stream.watch_account(1, &phone.account, 1, &unverified_kid(&renewed.unwrap().token.unwrap().jwt).unwrap());
    stream.watch_account(2, &phone.account, 1, "retired");
    stream.steps_within(1).await;
    cluster.advance(30_000);
    assert_eq!(stream.steps_within(1).await, ["1 heartbeat, trusted: true", "2 heartbeat, trusted: false"]);
}

#[tokio::test(start_paused = true)]
async fn a_refused_or_cancelled_watch_ends_alone_and_a_reused_id_ends_the_stream() {
    let (cluster, mut phone) = Cluster::with_account("north").await;
    let mut stream = Multiplexed::open(&cluster).await;
    stream.watch_account(1, &phone.account, 1, "");
    stream.watch_account(2, &AccountId::new(b"nobody").unwrap(), 1, "");
    stream.watch_account(3, &phone.account, 1, "");
    assert_eq!(stream.steps_within(1).await, ["1 started", "2 ACCOUNT_NOT_FOUND", "3 started"]);
    [1, 2, 9].into_iter().for_each(|id| stream.send(id, Action::Cancel(pb::CancelWatch {})));
    stream.steps_within(1).await;
    cluster.link("north", &mut phone).await;
    assert_eq!(stream.steps_within(1).await, ["3 change 2"]);
    stream.watch_account(1, &phone.account, 1, "");
    assert_eq!(metadata(&stream.replies.message().await.unwrap_err())["field"], "id");
}

#[tokio::test(start_paused = true)]
async fn watches_on_their_own_streams_share_the_monitor_too() {
    let (cluster, phone) = Cluster::with_account("north").await;
    let client = cluster.client(&["north"]);
    let mut watches: Vec<_> = (0..WATCHES).map(|_| client.watch_account(&phone.account, 0, "north")).collect();
    join_all(watches.iter_mut().map(async |watch| watch.next().await.unwrap())).await;
    cluster.groups.take_leader_calls();
    tokio::time::sleep(Duration::from_secs(20)).await;
    let (reads, checks) = leader_reads(&cluster);
    assert!(reads.is_empty() && (1..=21).contains(&checks), "{checks} checks and {reads:?}");
}
