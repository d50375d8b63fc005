//! Sends the events to webhook endpoints.
//!
//! Every node runs a task for each endpoint, and the metadata shard's leader acts. It stores a cursor in that shard
//! about once a second, so the next leader repeats little and skips nothing. Endpoints share no state and no task.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kindred_core::account::event_log::WebhookProgress;
use kindred_core::cluster::version::ClusterVersion;
use kindred_core::env::Env;
use kindred_core::mutant;
use kindred_wire::pb::events::v1::Event;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{BoxFuture, Consistency};
use kindred_wire::status::Failure;
use tokio::time::{MissedTickBehavior, interval, sleep, timeout};

use super::cursor::Cursor;
use super::queue::DeliveryQueue;
use super::reader::EventReader;
use crate::metrics::{WEBHOOK_DELIVERIES, WEBHOOK_LAG, seconds};
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

const TICK: Duration = Duration::from_secs(1);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Progress that has not changed is stored this often, which shows that the endpoint has a sender.
const SAVE_IDLE_MS: u64 = 60_000;
const ERROR_CHARS_MAX: usize = 200;

/// A receiver of webhooks.
pub trait WebhookEndpoint: Send + Sync + 'static {
    /// Names the endpoint in the stored progress, metrics and logs.
    fn name(&self) -> &str;
    /// Makes one attempt. The error tells an operator why it failed, and must not hold a secret.
    fn deliver(&self, event: Event) -> BoxFuture<'_, Result<(), String>>;
}

pub struct WebhookSender {
    env: Env,
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    /// A new endpoint gets the events from this wall-clock time on.
    started_ms: u64,
}

impl WebhookSender {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        let env = shared.env.clone();
        let started_ms = shared.env.clock.wall_ms();
        Self { env, router: shared.router.clone(), metadata: shared.metadata.clone(), started_ms }
    }

    /// Sends events to `endpoint` whenever this node leads. One that it refuses is given up after `retention`.
    pub async fn run(self: Arc<Self>, endpoint: Arc<dyn WebhookEndpoint>, retention: Duration) {
        for outcome in ["delivered", "failed", "gap"] {
            count(endpoint.name(), outcome, 0);
        }
        loop {
            report_lag(endpoint.name(), 0);
            if self.is_sender() {
                let Err(failure) = self.send(endpoint.as_ref(), retention).await;
                tracing::debug!(endpoint = endpoint.name(), reason = failure.reason.name(), "stopped sending webhooks");
            }
            sleep(TICK).await;
        }
    }

    fn is_sender(&self) -> bool {
        let shards = self.router.shards();
        shards.cluster_version() >= ClusterVersion::EVENTS
            && self.metadata.shard().is_ok_and(|shard| shards.is_leader(shard))
    }

    /// Sends from the stored cursor, until this node stops leading or something else changes the stored progress.
    async fn send(&self, endpoint: &dyn WebhookEndpoint, retention: Duration) -> Result<Infallible, Failure> {
        let name = endpoint.name();
        let clock = &self.env.clock;
        let stored = self.metadata.webhooks(Consistency::Linearizable).await?.remove(name).unwrap_or_default();
        let cursor = std::str::from_utf8(&stored.cursor).ok().and_then(Cursor::from_text);
        let cursor = cursor.unwrap_or_else(|| Cursor::at(self.started_ms, self.router.shards()));
        let mut reader = EventReader::new(&self.env, &self.router, cursor.clone());
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let mut state =
            Delivery { name, queue: DeliveryQueue::default(), read: Arc::new(cursor), error: String::new() };
        let mut stored = stored;
        let mut attempts = FuturesUnordered::new();
        let mut tick = interval(TICK);
        tick.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            let due = state.queue.take_due(clock.monotonic_ms()).into_iter();
            attempts.extend(
                due.map(|(key, event)| timeout(DELIVERY_TIMEOUT, endpoint.deliver(event)).map(move |it| (key, it))),
            );
            tokio::select! {
                biased;
                _ = tick.tick() => stored = self.save(&state, stored).await?,
                Some((key, result)) = attempts.next() => {
                    let result = result.unwrap_or_else(|_| Err(format!("no reply within {DELIVERY_TIMEOUT:?}")));
                    state.on_result(key, result, clock.monotonic_ms(), clock.wall_ms().saturating_sub(retention_ms));
                }
                events = reader.next(), if state.queue.has_room() => state.on_read(events, reader.cursor()),
            }
        }
    }

    /// Stores the progress if it differs from `stored`, and returns what is then stored.
    async fn save(&self, state: &Delivery<'_>, stored: WebhookProgress) -> Result<WebhookProgress, Failure> {
        let latest = self.metadata.webhooks(Consistency::Local).await?.remove(state.name).unwrap_or_default();
        if !self.is_sender() || latest.version > stored.version {
            return Err(Failure::new(Reason::SetVersionConflict));
        }
        let saved_wall_ms = self.env.clock.wall_ms();
        let first = state.queue.first();
        report_lag(state.name, first.map_or(0, |(event, _)| saved_wall_ms.saturating_sub(event.wall_ms)));
        mutant!(let first = first.filter(|_| !crate::mutants::webhook_saves_unsent()));
        let (oldest_wall_ms, cursor) = first.map_or((0, &*state.read), |(event, resume)| (event.wall_ms, resume));
        let before = std::str::from_utf8(&stored.cursor).ok().and_then(Cursor::from_text);
        if before.is_some_and(|before| before.positions == cursor.positions)
            && (stored.oldest_wall_ms, &stored.error) == (oldest_wall_ms, &state.error)
            && saved_wall_ms.abs_diff(stored.saved_wall_ms) < SAVE_IDLE_MS
        {
            return Ok(stored);
        }
        let version = stored.version + 1;
        let cursor = cursor.to_text().into_bytes();
        let error = state.error.clone();
        let progress = WebhookProgress { version, cursor, saved_wall_ms, oldest_wall_ms, error };
        self.metadata.save_webhook(state.name, progress.clone()).await?;
        Ok(progress)
    }
}

/// What one leader knows about one endpoint.
struct Delivery<'a> {
    name: &'a str,
    queue: DeliveryQueue,
    /// The place after the last event in the queue.
    read: Arc<Cursor>,
    /// The latest failure, while any event waits for a retry.
    error: String,
}

impl Delivery<'_> {
    fn on_read(&mut self, events: Vec<Event>, after: &Cursor) {
        for gap in events.iter().filter(|event| event.account.is_empty()) {
            tracing::warn!(endpoint = self.name, until_wall_ms = gap.wall_ms, "the webhook endpoint has missed events");
            count(self.name, "gap", 1);
        }
        self.queue.push(events, &std::mem::replace(&mut self.read, Arc::new(after.clone())));
    }

    fn on_result(&mut self, key: u64, result: Result<(), String>, now_ms: u64, expired_wall_ms: u64) {
        let endpoint = self.name;
        count(endpoint, if result.is_ok() { "delivered" } else { "failed" }, 1);
        let Err(error) = result else {
            self.queue.on_delivered(key);
            if !self.error.is_empty() && !self.queue.has_failures() {
                tracing::info!(endpoint, "the webhook endpoint has accepted every event that had failed");
                self.error.clear();
            }
            return;
        };
        let error: String = error.chars().take(ERROR_CHARS_MAX).collect();
        if self.error.is_empty() {
            tracing::warn!(endpoint, error, "a webhook delivery failed; retrying with backoff");
        }
        self.error = error;
        if let Some(event) = self.queue.on_failed(key, now_ms, expired_wall_ms) {
            tracing::warn!(endpoint, event = event.id, "gave up an expired event that the webhook endpoint refuses");
            count(endpoint, "gap", 1);
        }
    }
}

fn count(endpoint: &str, outcome: &'static str, by: u64) {
    metrics::counter!(WEBHOOK_DELIVERIES, "webhook" => endpoint.to_owned(), "outcome" => outcome).increment(by);
}

fn report_lag(endpoint: &str, lag_ms: u64) {
    metrics::gauge!(WEBHOOK_LAG, "webhook" => endpoint.to_owned()).set(seconds(lag_ms));
}
