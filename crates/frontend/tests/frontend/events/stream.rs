//! WatchEvents: a cursor moves past an event only by returning it, or a gap that covers it (I42).

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_client::{EventWatch, LinkedDevice, Operator};
use kindred_core::handoff::Manifest;
use kindred_core::id::AccountRecoveryId;
use kindred_core::limits::HANDOFF_FIRST_HEARTBEAT_MS;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::event_actor::Actor;
use kindred_wire::pb::events::v1::{self as pb, Event, WatchEventsRequest};
use kindred_wire::pb::handoff::v1::Party;
use kindred_wire::pb::session::v1::{EndReason, Role};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use tokio::time::Instant;

use super::labels;
use crate::support::{Cluster, OPS, assert_advice};

/// Longer than the reader's longest wait before it reads a shard again. Tokio's clock is paused in these tests.
const SETTLE: Duration = Duration::from_secs(7);

struct Consumer {
    watch: EventWatch,
    cursor: String,
}

impl Consumer {
    fn new(cluster: &Cluster, since_wall_ms: Option<u64>, cursor: &str) -> Self {
        let request = WatchEventsRequest { cursor: cursor.into(), since_wall_ms };
        Self { watch: cluster.client(&[OPS]).watch_events(request), cursor: cursor.into() }
    }

    /// Reads until the shards have had time to deliver all that they have.
    async fn read(&mut self) -> Vec<Event> {
        let until = Instant::now() + SETTLE;
        let mut events = Vec::new();
        while Instant::now() < until {
            let reply = self.watch.next().await.unwrap();
            events.extend(reply.events);
            self.cursor = reply.cursor;
        }
        events
    }

    /// Reads, and then disconnects. Returns the labels of the events.
    async fn visit(cluster: &Cluster, cursor: &mut String) -> String {
        let mut consumer = Self::new(cluster, Some(0), cursor);
        let events = consumer.read().await;
        *cursor = consumer.cursor;
        labels(&events)
    }
}

fn summary(of: &LinkedDevice, role: Role, device: &DeviceInfo) -> pb::EventSession {
    pb::EventSession {
        joined: false,
        lifetime_ms: 0,
        id: raw(of.session.as_bytes()),
        role: role.into(),
        device: Some(convert::device(device)),
    }
}

#[tokio::test(start_paused = true)]
async fn every_kind_of_event_arrives_with_its_fields() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north"]);
    let ops = cluster.client(&[OPS]);
    let account = &phone.account;
    let operator = || Operator { client: &ops, account, request: cluster.request() };
    let ios = DeviceInfo { platform: "ios".into(), app_version: "2".into(), display_name: vec![0xFF] };
    let requester = Requester { device: ios.clone(), location: "Lyon".into() };
    let new_phone = cluster.device();
    client.open_code(&cluster.device(), &requester, account, cluster.request()).await.unwrap();
    let manifest = Manifest { chunks: 1, ..Manifest::default() };
    client.begin_handoff(&phone, &laptop.session, &manifest, Default::default(), cluster.request()).await.unwrap();
    cluster.advance(HANDOFF_FIRST_HEARTBEAT_MS);
    let pending = client.start_recovery(&new_phone, account, &ios, true, cluster.request()).await.unwrap();
    let recovery = AccountRecoveryId::from_slice(&pending.id).unwrap();
    client.cancel_recovery(&laptop, &recovery, cluster.request()).await.unwrap();
    client.sign_out_primary(&phone, true, cluster.request()).await.unwrap();
    let (successor, _) = operator().replace_primary(&new_phone, &ios, false).await.unwrap();
    operator().delete_account().await.unwrap();

    let android = DeviceInfo { platform: "android".into(), ..Default::default() };
    let old = summary(&phone, Role::Primary, &android);
    let new = summary(&successor, Role::Primary, &ios);
    let companion = summary(&laptop, Role::Companion, &DeviceInfo::default());
    let by = |session: &pb::EventSession| pb::EventActor { actor: Some(Actor::Session(session.id.clone())) };
    let root = pb::EventActor { actor: Some(Actor::Operator("root".into())) };
    let ended = |session: &pb::EventSession, reason: EndReason, actor| {
        Kind::SessionEnded(pb::SessionEnded {
            expired: false,
            session: Some(session.clone()),
            reason: reason.into(),
            actor: Some(actor),
        })
    };
    let device = || Some(convert::device(&ios));
    let wait_ms = pending.ready_in_ms;
    let started = pb::RecoveryStarted { recovery: pending.id.clone(), device: device(), end_companions: true, wait_ms };
    let stalled = pb::HandoffStalled { companion: companion.id.clone(), owner: Party::Source.into() };
    let expected = [
        (1, Kind::AccountRegistered(old.clone())),
        (2, Kind::SessionLinked(pb::SessionLinked { session: Some(companion.clone()), approver: old.id.clone() })),
        (0, Kind::LinkRequested(pb::LinkRequested { device: device(), location: "Lyon".into() })),
        (0, Kind::HandoffStalled(stalled)),
        (0, Kind::RecoveryStarted(started)),
        (0, Kind::RecoveryCancelled(pb::RecoveryCancelled { recovery: pending.id, actor: Some(by(&companion)) })),
        (3, ended(&old, EndReason::SelfLogout, by(&old))),
        (3, ended(&companion, EndReason::LogoutOthers, by(&old))),
        (4, Kind::PrimaryReplaced(new.clone())),
        (5, ended(&new, EndReason::AccountDeleted, root.clone())),
        (5, Kind::AccountDeleted(root)),
    ];
    let events = Consumer::new(&cluster, Some(0), "").read().await;
    assert_eq!(Vec::from_iter(events.iter().map(|it| (it.set_version, it.kind.clone().unwrap()))), expected);
    assert!((1..).zip(&events).all(|(sequence, it)| it.sequence == sequence && it.account == "ann"));
    assert_eq!(BTreeSet::from_iter(events.iter().map(|it| &it.id)).len(), events.len());
    assert_eq!(Consumer::new(&cluster, Some(0), "").read().await, events, "ids are stable");
}

#[tokio::test(start_paused = true)]
async fn stream_begins_at_the_present_a_time_or_a_cursor() {
    let (cluster, mut ann) = Cluster::with_account("west").await;
    cluster.advance_wall(1_000);
    let since_ms = cluster.env.clock.wall_ms();
    cluster.register("bob", "east").await;
    cluster.advance_wall(1_000);
    let mut present = Consumer::new(&cluster, None, "");
    // The first reply may precede every read of a shard.
    let mut early = present.watch.next().await.unwrap().cursor;
    cluster.link("north", &mut ann).await;
    assert_eq!(labels(&present.read().await), "ann2");
    assert_eq!(labels(&Consumer::new(&cluster, Some(since_ms), "").read().await), "ann2 bob1");

    cluster.register("cleo", "north").await;
    assert_eq!(Consumer::visit(&cluster, &mut early).await, "ann2 cleo1", "the cursor takes precedence");
    assert_eq!(Consumer::visit(&cluster, &mut present.cursor).await, "cleo1");
    assert_eq!(Consumer::visit(&cluster, &mut present.cursor).await, "");
}

#[tokio::test(start_paused = true)]
async fn shard_that_is_down_delays_no_other_and_a_migration_loses_nothing() {
    let (cluster, mut ann) = Cluster::with_account("west").await;
    let client = &cluster.client(&[OPS]);
    let account = &ann.account.clone();
    Operator { client, account, request: cluster.request() }.move_to("east").await.unwrap();
    cluster.link("north", &mut ann).await;
    let west = cluster.groups.account_shard("west", account);
    let mut consumer = Consumer::new(&cluster, Some(0), "");
    cluster.groups.fail_queries(west, Some(ShardError::Unavailable { retry_after_ms: 1 }));
    assert_eq!(labels(&consumer.read().await), "ann2");
    let mut cursor = consumer.cursor.clone();
    cluster.groups.fail_queries(west, None);
    assert_eq!(labels(&consumer.read().await), "ann1");
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann1");
}

#[tokio::test(start_paused = true)]
async fn replica_that_lags_causes_neither_a_repeat_nor_a_gap() {
    let (cluster, mut ann) = Cluster::with_account("west").await;
    let before = cluster.groups.snapshot();
    let mut cursor = String::new();
    cluster.link("north", &mut ann).await;
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann1 ann2");
    cluster.groups.rewind_local_reads(before);
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "");
    cluster.link("north", &mut ann).await;
    cluster.groups.rewind_local_reads(cluster.groups.snapshot());
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann3");
}

#[tokio::test(start_paused = true)]
async fn consumer_that_falls_behind_the_retention_gets_one_gap() {
    let cluster = Cluster::start().await;
    let mut cursor = String::new();
    cluster.groups.set_event_retention_ms(1_000);
    let mut ann = cluster.register("ann", "west").await;
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann1");
    cluster.advance_wall(1_000);
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "", "what has expired had been read");
    cluster.link("north", &mut ann).await;
    cluster.advance_wall(1_000);
    let mut later = cursor.clone();
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "Expired");
    cluster.link("north", &mut ann).await;
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann3");
    assert_eq!(Consumer::visit(&cluster, &mut later).await, "Expired ann3");
}

#[tokio::test(start_paused = true)]
async fn disaster_recovery_that_undoes_a_delivered_event_is_one_gap() {
    let (cluster, mut ann) = Cluster::with_account("west").await;
    let snapshot = cluster.groups.snapshot();
    let mut cursor = String::new();
    cluster.link("north", &mut ann).await;
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann1 ann2");
    cluster.groups.recover(snapshot);
    let mut later = cursor.clone();
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "RolledBack");

    let client = &cluster.client(&[OPS]);
    let account = &ann.account;
    Operator { client, account, request: cluster.request() }.sign_out_primary(false).await.unwrap();
    let next = format!("ann{}", kindred_core::limits::INCARNATION_NUMBERS + 1);
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, next);
    assert_eq!(Consumer::visit(&cluster, &mut later).await, format!("RolledBack {next}"));
}

#[tokio::test(start_paused = true)]
async fn disaster_recovery_is_a_gap_for_a_consumer_that_had_read_no_lost_event() {
    let (cluster, mut ann) = Cluster::with_account("west").await;
    let mut cursor = String::new();
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "ann1");
    let snapshot = cluster.groups.snapshot();
    cluster.link("north", &mut ann).await;
    cluster.groups.recover(snapshot);
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "RolledBack");
    assert_eq!(Consumer::visit(&cluster, &mut cursor).await, "");
}

#[tokio::test(start_paused = true)]
async fn refusals_name_the_next_step() {
    let cluster = Cluster::start().await;
    let mut cursor = String::new();
    let ops = cluster.client(&[OPS]);
    let invalid = Reason::InvalidRequest;
    let first = async |since_wall_ms, cursor: &str| Consumer::new(&cluster, since_wall_ms, cursor).watch.next().await;
    Consumer::visit(&cluster, &mut cursor).await;
    first(None, &format!("{cursor}\r\n")).await.unwrap();
    assert_advice(first(None, &cursor[..cursor.len() - 4]).await, invalid, "exactly as it was received");
    let in_microseconds = cluster.env.clock.wall_ms() * 1_000;
    assert_advice(first(Some(in_microseconds), "").await, invalid, "in ms since the Unix epoch");
    assert_advice(ops.replay_webhook("push", 0).await, invalid, "configure one on every node");
}
