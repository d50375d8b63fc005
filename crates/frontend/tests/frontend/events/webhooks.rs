//! The webhook sender, with endpoints that follow a script.

use std::sync::Arc;
use std::time::Duration;

use kindred_client::LinkedDevice;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::limits::EVENT_RETENTION_MS_DEFAULT;
use kindred_frontend::WebhookEndpoint;
use kindred_wire::pb::events::v1::{Event, ResolveRefusedEventsRequest, WebhookStatus};
use kindred_wire::reason::Reason;
use kindred_wire::shards::BoxFuture;
use parking_lot::Mutex;
use tokio::task::JoinHandle;

use super::{label, labels};
use crate::support::{Cluster, OPS, assert_advice};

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

    /// The labels of the events that it has accepted since the previous call.
    fn take(&self) -> String {
        labels(&std::mem::take(&mut *self.accepted.lock()))
    }
}

impl WebhookEndpoint for Endpoint {
    fn name(&self) -> &str {
        self.name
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
async fn sender_leaves_the_shards_alone_until_the_upgrade_is_finalized() {
    let f = Fixture::new().await;
    let endpoint = Endpoint::new("push", Script::Accept);
    f.cluster.groups.set_cluster_version(ClusterVersion(2));
    f.start("a", &endpoint);
    let mut ann = f.account("ann").await;
    f.pass(3).await;
    assert!(f.cluster.groups.take_leader_calls().iter().all(|call| !call.contains("Webhook")));
    f.cluster.groups.set_cluster_version(ClusterVersion(3));
    f.cluster.link("north", &mut ann).await;
    f.pass(3).await;
    assert_eq!(endpoint.take(), "ann1");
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
