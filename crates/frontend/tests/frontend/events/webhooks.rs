//! The webhook sender, with endpoints that follow a script.

use std::sync::Arc;
use std::time::Duration;

use kindred_client::LinkedDevice;
use kindred_core::limits::EVENT_RETENTION_MS_DEFAULT;
use kindred_frontend::WebhookEndpoint;
use kindred_wire::convert::events::{is_fault_type, type_name};
use kindred_wire::pb::events::v1::event::Kind;
use kindred_wire::pb::events::v1::{Event, ResolveRefusedEventsRequest, WebhookStatus};
use kindred_wire::reason::Reason;
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{label, labels};
use crate::support::{Cluster, NODES, OPS, assert_advice};

/// The endpoint that asks only for faults.
const PAGER: &str = "pager";
/// The endpoint that asks for faults too.
const EVERYTHING: &str = "everything";

#[derive(Clone, Copy)]
enum Script {
    Accept,
    /// Refuses the events whose label starts with this.
    Refuse(&'static str),
    /// Never replies.
    Hang,
}

struct Endpoint {
    name: &'static str,
    script: Mutex<Script>,
    accepted: Mutex<Vec<Event>>,
}

impl Endpoint {
    fn new(name: &'static str, script: Script) -> Arc<Self> {
        Arc::new(Self { name, script: Mutex::new(script), accepted: Mutex::default() })
    }

    /// Like [`Self::take`], but returns the types.
    fn take_types(&self) -> Vec<&'static str> {
        self.accepted.lock().drain(..).map(|event| type_name(&event.kind.unwrap())).collect()
    }

    /// The labels of the events that it has accepted since the previous call.
    fn take(&self) -> String {
        labels(&std::mem::take(&mut *self.accepted.lock()))
    }
}

impl WebhookEndpoint for Endpoint {
    fn name(&self) -> &str {
        self.name
    }

    fn wants(&self, type_name: &str) -> bool {
        self.name == EVERYTHING || is_fault_type(type_name) == (self.name == PAGER)
    }

    fn deliver(&self, event: Event) -> BoxFuture<'_, Result<(), String>> {
        let script = *self.script.lock();
        Box::pin(async move {
            match script {
                Script::Hang => std::future::pending().await,
                Script::Refuse(prefix) if label(&event).starts_with(prefix) => Err("status 503".into()),
                Script::Accept | Script::Refuse(_) => {
                    self.accepted.lock().push(event);
                    Ok(())
                }
            }
        })
    }
}

/// A cluster whose metadata shard is led by node a.
struct Fixture {
    cluster: Cluster,
}

impl Fixture {
    async fn new() -> Self {
        let cluster = Cluster::start().await;
        cluster.groups.set_sole_leader("a");
        cluster.advance_wall(1);
        Self { cluster }
    }

    fn start(&self, node: &'static str, endpoint: &Arc<Endpoint>) -> JoinHandle<()> {
        let retention = Duration::from_millis(EVENT_RETENTION_MS_DEFAULT);
        tokio::spawn(self.cluster.webhook_sender(node).run(endpoint.clone(), retention))
    }

    /// Advances all clocks together. Tokio's is paused in these tests.
    async fn pass(&self, seconds: u32) {
        for _ in 0..seconds {
            self.cluster.advance_wall(1_000);
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    /// Registers an account and links a companion, which are its first two events.
    async fn account(&self, name: &str) -> LinkedDevice {
        let mut phone = self.cluster.register(name, "west").await;
        self.cluster.link("north", &mut phone).await;
        phone
    }

    /// Opens a fault: 16 owners approve a link, and all are refused.
    async fn refuse_approvals(&self) {
        let client = self.cluster.no_retry("west");
        for number in 0..16 {
            let mut phone = self.cluster.register(&format!("user{number}"), "west").await;
            let (_, approval) = self.cluster.open_and_scan("west", &mut phone).await;
            client.unlink_others(&mut phone.clone(), self.cluster.request()).await.unwrap();
            client.approve(&phone, &approval, self.cluster.request()).await.unwrap_err();
        }
    }

    /// Passes time until the nodes have a record of a fault that is open, or that has ended. Returns its id.
    async fn await_fault(&self, has_ended: bool) -> String {
        let ops = self.cluster.client(&[OPS]);
        for _ in 0..400 {
            self.pass(5).await;
            let faults = ops.health(60).await.unwrap().faults;
            if let Some(fault) = faults.into_iter().find(|fault| (fault.ended_ms > 0) == has_ended) {
                return fault.id;
            }
        }
        panic!("no such fault was recorded");
    }

    async fn statuses(&self) -> Vec<WebhookStatus> {
        self.cluster.client(&[OPS]).list_webhooks().await.unwrap()
    }
}

#[tokio::test(start_paused = true)]
async fn only_the_leader_sends_and_the_next_one_resumes_at_the_first_undelivered_event() {
    let f = Fixture::new().await;
    f.account("early").await;
    f.pass(1).await;
    let [at_a, at_b] = [(); 2].map(|()| Endpoint::new("push", Script::Accept));
    let _tasks = [f.start("a", &at_a), f.start("b", &at_b)];
    let mut ann = f.account("ann").await;
    f.pass(3).await;
    assert_eq!([at_a.take(), at_b.take()], ["ann1 ann2", ""], "a new endpoint gets no earlier events");

    *at_a.script.lock() = Script::Refuse("");
    f.cluster.link("north", &mut ann).await;
    f.pass(3).await;
    f.cluster.groups.set_sole_leader("b");
    f.pass(3).await;
    *at_a.script.lock() = Script::Accept;
    f.cluster.link("north", &mut ann).await;
    f.pass(10).await;
    assert_eq!([at_a.take(), at_b.take()], ["", "ann3 ann4"]);
    let status = f.statuses().await.remove(0);
    assert_eq!((&status.name[..], status.lag_ms, &status.error[..]), ("push", 0, ""));
}

#[tokio::test(start_paused = true)]
async fn restarted_sender_repeats_a_delivery_in_flight_and_sends_what_happened_meanwhile() {
    let f = Fixture::new().await;
    let endpoint = Endpoint::new("push", Script::Hang);
    let task = f.start("a", &endpoint);
    f.account("ann").await;
    f.pass(3).await;
    task.abort();
    f.account("bob").await;
    f.pass(3).await;
    *endpoint.script.lock() = Script::Accept;
    f.start("a", &endpoint);
    f.pass(3).await;
    assert_eq!(endpoint.take(), "ann1 ann2 bob1 bob2");
}

#[tokio::test(start_paused = true)]
async fn failure_holds_back_only_one_account_at_one_endpoint_and_is_reported() {
    let f = Fixture::new().await;
    let scripts = [("good", Script::Accept), ("picky", Script::Refuse("ann1")), ("silent", Script::Hang)];
    let endpoints = scripts.map(|(name, script)| Endpoint::new(name, script));
    endpoints.iter().for_each(|endpoint| drop(f.start("a", endpoint)));
    f.account("ann").await;
    f.account("bob").await;
    f.pass(20).await;
    assert_eq!(endpoints.each_ref().map(|it| it.take()), ["ann1 ann2 bob1 bob2", "bob1 bob2", ""]);
    let reported = async || Vec::from_iter(f.statuses().await.into_iter().map(|it| (it.lag_ms, it.error)));
    let failures = [(0, ""), (20_000, "status 503"), (20_000, "no reply within 15s")];
    assert_eq!(reported().await, failures.map(|(lag_ms, error)| (lag_ms, error.to_owned())));

    endpoints.iter().for_each(|endpoint| *endpoint.script.lock() = Script::Accept);
    f.pass(20).await;
    assert_eq!(endpoints.each_ref().map(|it| it.take()), ["", "ann1 ann2", "ann1 ann2 bob1 bob2"]);
    assert_eq!(reported().await, vec![(0, String::new()); 3]);
}

#[tokio::test(start_paused = true)]
async fn replay_sends_the_same_events_again_or_skips_refused_ones() {
    let f = Fixture::new().await;
    let endpoint = Endpoint::new("push", Script::Accept);
    let ops = f.cluster.client(&[OPS]);
    let other = Endpoint::new("audit", Script::Accept);
    let _tasks = [f.start("a", &endpoint), f.start("a", &other)];
    f.account("ann").await;
    f.pass(3).await;
    let since_ms = f.cluster.env.clock.wall_ms();
    f.account("bob").await;
    f.pass(3).await;
    let first = std::mem::take(&mut *endpoint.accepted.lock());
    assert_advice(ops.replay_webhook("Push", 0).await, Reason::InvalidRequest, "audit, push");
    for _ in 0..2 {
        ops.replay_webhook("push", since_ms).await.unwrap();
        f.pass(4).await;
        assert_eq!(std::mem::take(&mut *endpoint.accepted.lock()), first[2..]);
    }
    assert_eq!(other.take(), "ann1 ann2 bob1 bob2");

    *endpoint.script.lock() = Script::Refuse("cleo1");
    let mut cleo = f.account("cleo").await;
    f.pass(3).await;
    ops.replay_webhook("push", f.cluster.env.clock.wall_ms()).await.unwrap();
    f.cluster.link("north", &mut cleo).await;
    f.pass(4).await;
    assert_eq!((endpoint.take(), f.statuses().await.remove(1).error), ("cleo3".into(), String::new()));
}

#[tokio::test(start_paused = true)]
async fn endpoint_without_a_sender_is_told_of_the_events_that_expired() {
    let f = Fixture::new().await;
    let endpoint = Endpoint::new("push", Script::Accept);
    f.cluster.groups.set_event_retention_ms(5_000);
    f.start("a", &endpoint);
    f.pass(2).await;
    f.cluster.groups.set_sole_leader("c");
    f.pass(2).await;
    let mut ann = f.account("ann").await;
    f.pass(6).await;
    assert!(f.statuses().await[0].age_ms >= 8_000);
    f.cluster.link("north", &mut ann).await;
    f.cluster.groups.set_sole_leader("a");
    f.pass(3).await;
    assert_eq!(endpoint.take(), "Expired ann3");
}

#[tokio::test(start_paused = true)]
async fn refused_events_survive_a_new_sender_until_an_operator_retries_or_drops_them() {
    let f = Fixture::new().await;
    let ops = f.cluster.client(&[OPS]);
    let endpoint = Endpoint::new("push", Script::Refuse("ann"));
    let _tasks = [f.start("a", &endpoint), f.start("b", &endpoint)];
    f.account("ann").await;
    for name in ["bob", "cleo"] {
        f.pass(2).await;
        f.account(name).await;
        f.pass(330).await;
    }
    assert_eq!(endpoint.take(), "bob1 bob2 cleo1 cleo2");
    f.cluster.groups.set_sole_leader("b");
    f.pass(5).await;
    let refused = ops.refused_events("push").await.unwrap();
    let shown = Vec::from_iter(refused.iter().map(|it| (&it.account[..], &it.r#type[..], &it.error[..])));
    assert_eq!(shown, [(&b"ann"[..], "account.registered", "status 503"), (b"ann", "session.linked", "status 503")]);
    let status = f.statuses().await.remove(0);
    assert_eq!((status.refused, status.lag_ms), (2, 0));

    let all = ResolveRefusedEventsRequest { name: "push".into(), ..Default::default() };
    let first = ResolveRefusedEventsRequest { id: refused[0].id.clone(), drop: true, ..all.clone() };
    for request in [first, all] {
        assert_eq!(ops.resolve_refused_events(request).await.unwrap(), 1);
    }
    *endpoint.script.lock() = Script::Accept;
    f.pass(4).await;
    assert_eq!(endpoint.take(), "ann2", "no accepted event is repeated");
    assert!(ops.refused_events("push").await.unwrap().is_empty());
}

#[tokio::test(start_paused = true)]
async fn every_endpoint_is_told_of_a_restore_once() {
    let f = Fixture::new().await;
    f.cluster.groups.announce_nodes();
    let endpoints = ["older", "newer"].map(|name| Endpoint::new(name, Script::Accept));
    let run = async |endpoints: &[Arc<Endpoint>]| {
        let tasks = Vec::from_iter(endpoints.iter().map(|endpoint| f.start("a", endpoint)));
        f.pass(3).await;
        tasks.iter().for_each(JoinHandle::abort);
        Vec::from_iter(endpoints.iter().map(|endpoint| endpoint.take()))
    };
    assert_eq!(run(&endpoints[..1]).await, [""]);
    f.cluster.groups.recover(f.cluster.groups.snapshot());
    assert_eq!(run(&endpoints).await, ["RolledBack"; 2]);
    assert_eq!(run(&endpoints).await, [""; 2]);
}

#[tokio::test(start_paused = true)]
async fn fault_reaches_the_endpoints_that_ask_for_it_once_despite_failures_and_leader_changes() {
    let f = Fixture::new().await;
    let scripts = [(PAGER, Script::Accept), (EVERYTHING, Script::Refuse("")), ("push", Script::Accept)];
    let [pager, everything, push] = scripts.map(|(name, script)| Endpoint::new(name, script));
    f.cluster.groups.set_sole_leader("c");
    f.start("a", &push);
    for node in ["a", "b"] {
        f.start(node, &pager);
        f.start(node, &everything);
    }
    f.refuse_approvals().await;
    let id = f.await_fault(false).await;
    f.cluster.groups.set_sole_leader("a");
    f.pass(10).await;
    assert_eq!(pager.take(), "", "duplicate records may not have merged yet");
    f.pass(12).await;
    let started = pager.accepted.lock()[0].clone();
    assert!(matches!(&started.kind, Some(Kind::FaultStarted(it)) if it.id == id && it.users > 0), "{started:?}");

    f.cluster.groups.set_sole_leader("b");
    f.pass(5).await;
    // A replay cannot read a fault from the log, so it must keep one that is undelivered.
    f.cluster.client(&[OPS]).replay_webhook(EVERYTHING, 0).await.unwrap();
    f.pass(3).await;
    *everything.script.lock() = Script::Accept;
    f.await_fault(true).await;
    f.pass(10).await;
    f.cluster.groups.set_sole_leader("a");
    f.pass(10).await;
    let expected = ["fault.started", "fault.updated", "fault.ended"];
    assert_eq!(pager.take_types(), expected);
    let (faults, others): (Vec<_>, Vec<_>) = everything.take_types().into_iter().partition(|it| is_fault_type(it));
    assert_eq!(faults, expected);
    assert_eq!(others, ["account.registered"; 16]);
    assert_eq!(push.take_types(), others);
}

#[tokio::test(start_paused = true)]
async fn fault_ends_when_every_node_has_lost_its_record() {
    let f = Fixture::new().await;
    let pager = Endpoint::new(PAGER, Script::Accept);
    f.refuse_approvals().await;
    f.await_fault(false).await;
    let task = f.start("a", &pager);
    f.pass(28).await;
    assert_eq!(pager.take_types(), ["fault.started"]);

    task.abort();
    NODES.into_iter().for_each(|node| f.cluster.groups.disconnect(node));
    f.start("a", &pager);
    f.pass(70).await;
    let events = pager.accepted.lock();
    assert!(matches!(&events[..], [Event { kind: Some(Kind::FaultEnded(it)), .. }] if it.record_lost), "{events:?}");
}
