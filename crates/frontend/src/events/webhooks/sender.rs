//! The task that reads events, sends them to one endpoint and stores its progress.

use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::FuturesUnordered;
use futures::{FutureExt as _, StreamExt as _};
use kindred_core::account::event_log::{HeldEvent, WebhookProgress};
use kindred_core::disaster_recovery::incarnation;
use kindred_core::env::Env;
use kindred_health::faults::Fault;
use kindred_wire::pb::events::v1::Event;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tokio::time::{Instant, sleep, sleep_until, timeout};

use super::endpoint::{DeliveryFailure, FailureKind, WebhookEndpoint};
use super::faults::FaultAnnouncer;
use super::held::{self, Delivery};
use super::queue::Now;
use super::state::{Attempt, EndpointState, count, report_backlog};
use crate::events::cursor::Cursor;
use crate::events::reader::EventReader;
use crate::health::cluster::ClusterHealth;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

const TICK: Duration = Duration::from_secs(1);
/// The time from an attempt until its result is stored. The next sender repeats the attempts of this time.
const SAVE_DELAY: Duration = Duration::from_millis(250);
const FAULT_POLL_INTERVAL: Duration = Duration::from_secs(2);
const DELIVERY_TIMEOUT: Duration = Duration::from_secs(15);
/// Progress that has not changed is stored this often, which shows that the endpoint has a sender.
const SAVE_IDLE_MS: u64 = 60_000;

pub struct WebhookSender {
    env: Env,
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    health: Arc<ClusterHealth>,
    /// A new endpoint gets the events from this wall-clock time on.
    started_ms: u64,
}

impl WebhookSender {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        let env = shared.env.clone();
        let started_ms = shared.env.clock.wall_ms();
        Self {
            env,
            router: shared.router.clone(),
            metadata: shared.metadata.clone(),
            health: shared.health.clone(),
            started_ms,
        }
    }

    /// Sends events to `endpoint` whenever this node leads. One that it refuses is given up after `retention`.
    pub async fn run(self: Arc<Self>, endpoint: Arc<dyn WebhookEndpoint>, retention: Duration) {
        for outcome in ["delivered", "failed", "gap"] {
            count(endpoint.name(), outcome, 0);
        }
        loop {
            report_backlog(endpoint.name(), 0, 0);
            if self.is_sender() {
                let Err(failure) = self.send(endpoint.as_ref(), retention).await;
                tracing::debug!(endpoint = endpoint.name(), reason = failure.reason.name(), "stopped sending webhooks");
            }
            sleep(TICK).await;
        }
    }

    fn is_sender(&self) -> bool {
        self.metadata.shard().is_ok_and(|shard| self.router.shards().is_leader(shard))
    }

    async fn next_faults(&self) -> Vec<Fault> {
        sleep(FAULT_POLL_INTERVAL).await;
        self.health.faults().await
    }

    fn now(&self) -> Now {
        Now { monotonic_ms: self.env.clock.monotonic_ms(), wall_ms: self.env.clock.wall_ms() }
    }

    /// Sends until this node stops leading, or something else changes the stored progress.
    async fn send(&self, endpoint: &dyn WebhookEndpoint, retention: Duration) -> Result<Infallible, Failure> {
        let name = endpoint.name();
        let mut stored = self.metadata.webhooks(Consistency::Linearizable).await?.remove(name).unwrap_or_default();
        let (mut state, mut reader) = self.resume(endpoint, &stored).await?;
        let retention_ms = u64::try_from(retention.as_millis()).unwrap_or(u64::MAX);
        let mut attempts = FuturesUnordered::new();
        let mut saving = FuturesUnordered::new();
        let mut polling = FuturesUnordered::new();
        let mut save_at = Instant::now();
        loop {
            for number in state.queue.take_due(self.env.clock.monotonic_ms()) {
                let pending = &state.queue.pending[&number];
                let event = pending.event.clone().ok_or_else(|| pending.delivery.clone());
                attempts.push(self.attempt(endpoint, event).map(move |attempt| (number, attempt)));
            }
            tokio::select! {
                biased;
                Some(saved) = saving.next() => {
                    stored = saved?;
                    state.on_saved(self.now());
                    if polling.is_empty() && state.wants_faults()   {
                        polling.push(self.next_faults());
                    }
                }
                Some(records) = polling.next() => state.on_faults(&records, self.now()),
                () = sleep_until(save_at), if saving.is_empty() => {
                    state.expire(retention_ms, self.now());
                    let (progress, events) = state.progress(self.env.clock.wall_ms());
                    saving.push(self.save(name, stored.clone(), progress, events));
                    save_at = Instant::now() + TICK;
                }
                Some((number, attempt)) = attempts.next() => {
                    state.on_attempt(number, attempt, self.now(), u8::from_le_bytes(self.env.random()));
                    save_at = save_at.min(Instant::now() + SAVE_DELAY);
                }
                events = reader.next(), if state.has_room() => {
                    state.on_read(events, reader.origins(), reader.cursor(), self.now());
                }
            }
        }
    }

    async fn resume<'a>(
        &self,
        endpoint: &'a dyn WebhookEndpoint,
        stored: &WebhookProgress,
    ) -> Result<(EndpointState<'a>, EventReader), Failure> {
        let first = || Cursor::at(self.started_ms, self.router.shards()).replacing(None);
        let cursor = Cursor::stored_in(stored).unwrap_or_else(first);
        let mut state = EndpointState::new(endpoint, stored, cursor.clone());
        let registry_version = self.metadata.registry().await?.version;
        state.announcer = FaultAnnouncer::resume(&stored.faults, incarnation::initial(0, registry_version));
        if stored.held.last_number > 0 {
            for (number, delivery) in held::read_all(&self.metadata, endpoint.name()).await? {
                state.on_held(number, delivery, self.now());
            }
        }
        Ok((state, EventReader::new(&self.env, &self.router, cursor)))
    }

    /// `Err` holds the record with which to fetch the event from the log.
    async fn attempt(&self, endpoint: &dyn WebhookEndpoint, event: Result<Event, Delivery>) -> Attempt {
        let event = match event {
            Ok(event) => event,
            Err(held) => match held.fetch(&self.router).await {
                Ok(event) if event.id == held.id => event,
                Ok(gap) => return Attempt::Missing(Box::new(gap)),
                Err(_) => return Attempt::Unreadable,
            },
        };
        let silent =
            |_| DeliveryFailure::new(FailureKind::Unavailable, format!("no reply within {DELIVERY_TIMEOUT:?}"));
        let result = timeout(DELIVERY_TIMEOUT, endpoint.attempt(event)).await.map_err(silent).flatten();
        result.map_or_else(Attempt::Failed, |()| Attempt::Delivered)
    }

    /// Stores the progress if it differs from `stored`, and returns what is then stored.
    async fn save(
        &self,
        name: &str,
        stored: WebhookProgress,
        progress: WebhookProgress,
        events: Vec<HeldEvent>,
    ) -> Result<WebhookProgress, Failure> {
        let latest = self.metadata.webhooks(Consistency::Local).await?.remove(name).unwrap_or_default();
        if !self.is_sender() || latest.version > stored.version {
            return Err(Failure::new(Reason::SetVersionConflict));
        }
        let WebhookProgress { version, saved_wall_ms, .. } = stored;
        let is_same = events.is_empty() && stored == WebhookProgress { version, saved_wall_ms, ..progress.clone() };
        if is_same && progress.saved_wall_ms.abs_diff(saved_wall_ms) < SAVE_IDLE_MS {
            return Ok(stored);
        }
        let progress = WebhookProgress { version: version + 1, ..progress };
        self.metadata.save_webhook(name, progress.clone(), events).await?;
        Ok(progress)
    }
}
