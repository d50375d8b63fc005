//! The two devices of one handoff, and a watch of its status.

use std::time::Duration;

use kindred_check::{HandoffLimits, HandoffState, HandoffStatus};
use kindred_client::{Error, LinkedDevice, request_id};
use kindred_recorder::driver::{Route, TestAccount};
use kindred_recorder::{HandoffWatcher, RecordingClient, refusal};
use kindred_wire::reason::Reason;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{sleep, timeout};

use crate::workload::clients::Clients;

/// The delay between two calls of one side. Several fit in the shortest stall limit that a run draws.
pub const CALL_INTERVAL: Duration = Duration::from_millis(700);
/// How long a watch stays on one node, in simulated ms.
const WATCH_LIFETIME_MS: std::ops::Range<u64> = 2_000..20_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Companion,
}

impl Side {
    pub const BOTH: [Self; 2] = [Self::Source, Self::Companion];
}

/// One side goes offline, and resumes its handoffs when it returns.
#[derive(Clone, Copy)]
pub struct Absence {
    pub side: Side,
    pub after_calls: u32,
    pub lasts: Duration,
}

pub struct Transfer<'a> {
    clients: &'a Clients,
    account: &'a TestAccount,
    source: LinkedDevice,
    companion: LinkedDevice,
    chunks: u32,
    /// `None` selects the defaults.
    limits: Option<HandoffLimits>,
    pub absence: Option<Absence>,
}

impl<'a> Transfer<'a> {
    /// A handoff of two chunks with the default limits.
    pub fn quick(clients: &'a Clients, account: &'a TestAccount, devices: (LinkedDevice, LinkedDevice)) -> Self {
        let (source, companion) = devices;
        Self { clients, account, source, companion, chunks: 2, limits: None, absence: None }
    }

    /// A handoff of a few seconds. Most get limits short enough to stall or expire within a run.
    pub fn draw(
        clients: &'a Clients,
        account: &'a TestAccount,
        devices: (LinkedDevice, LinkedDevice),
        rng: &mut StdRng,
    ) -> Self {
        let limits = rng.random_bool(0.75).then(|| HandoffLimits {
            first_heartbeat_ms: rng.random_range(2_000..10_000),
            stall_ms: rng.random_range(3_000..12_000),
            total_ms: rng.random_range(3_000..60_000),
        });
        Self { chunks: rng.random_range(1..12), limits, ..Self::quick(clients, account, devices) }
    }

    /// The side's device, with its latest key and the account's epoch.
    pub fn device(&self, side: Side) -> LinkedDevice {
        let first = if side == Side::Source { &self.source } else { &self.companion };
        let mut known = self.account.companions().into_iter().chain([self.account.primary()]);
        self.account.with_epoch(&known.find(|device| device.session == first.session).unwrap_or_else(|| first.clone()))
    }

    /// Begins the handoff and works on it. Returns the last state that the companion saw.
    pub async fn run(&self, rng: &mut StdRng) -> Option<HandoffState> {
        let status = self.begin(rng).await?;
        self.continue_from(&status, rng).await
    }

    /// Returns the status if the handoff is now transferring.
    pub async fn begin(&self, rng: &mut StdRng) -> Option<HandoffStatus> {
        let source = self.device(Side::Source);
        let request = request_id(&self.clients.env);
        let actor = self.account.actor("source");
        let route = Route::write(rng.random_range(0..self.clients.node_count()));
        let begin = async |caller: RecordingClient<'_>| {
            caller.begin_handoff(&source, &self.companion.session, self.chunks, self.limits, request).await
        };
        let reply = self.clients.retry(&actor, route, begin).await;
        reply.ok().filter(|status| status.state == HandoffState::Transferring)
    }

    /// Works as both sides until each has seen the handoff or its own session end.
    pub async fn continue_from(&self, begun: &HandoffStatus, rng: &mut StdRng) -> Option<HandoffState> {
        let [source, companion] = Side::BOTH.map(|side| self.work(side, begun.clone(), StdRng::from_rng(rng)));
        tokio::select! {
            biased;
            (_, state) = async { tokio::join!(source, companion) } => state,
            never = self.watch(None, rng) => match never {},
        }
    }

    /// Sends one chunk per call as the source, or acknowledges the sent ones as the companion. A call is not retried,
    /// because the next one supersedes it.
    async fn work(&self, side: Side, mut status: HandoffStatus, mut rng: StdRng) -> Option<HandoffState> {
        let actor = format!("{}/{side:?} of {}", self.account.name, self.companion.session).to_lowercase();
        let mut node = rng.random_range(0..self.clients.node_count());
        let mut must_resume = false;
        for calls in 0.. {
            if let Some(absence) = self.absence.filter(|absence| (absence.side, absence.after_calls) == (side, calls)) {
                sleep(absence.lasts).await;
                must_resume = true;
            }
            let caller = self.clients.recording(node, &actor);
            match self.call(caller, side, must_resume, &status).await {
                Ok(None) => must_resume = false,
                Ok(Some(latest)) if (latest.state, latest.attempt) != (HandoffState::Transferring, status.attempt) => {
                    return Some(latest.state);
                }
                Ok(Some(latest)) => (status, must_resume) = (latest, false),
                Err(error) if refusal(&error).is_some() && !is_temporary(&error) => break,
                Err(_) => node += 1,
            }
            // A load balancer may send any call to another node.
            node += usize::from(rng.random_bool(0.2));
            sleep(CALL_INTERVAL).await;
        }
        None
    }

    /// Makes the side's next call. Returns `None` if it resumed its handoffs and this one was not among them.
    async fn call(
        &self,
        caller: RecordingClient<'_>,
        side: Side,
        resumes: bool,
        status: &HandoffStatus,
    ) -> Result<Option<HandoffStatus>, Error> {
        let device = self.device(side);
        let request = request_id(&self.clients.env);
        if resumes {
            let open = caller.resume_handoffs(&device, request).await?;
            return Ok(open.into_iter().find(|open| open.companion == status.companion));
        }
        let target = (&self.companion.session, status.attempt);
        let sent = status.chunks.min(status.chunks_sent + 1);
        let latest = match side {
            Side::Source => caller.handoff_heartbeat(&device, target, sent, request).await,
            Side::Companion if status.chunks_acked < status.chunks_sent => {
                caller.ack_chunks(&device, status.attempt, status.chunks_sent, request).await
            }
            Side::Companion => caller.handoff_heartbeat(&device, target, 0, request).await,
        };
        latest.map(Some)
    }

    /// Watches the handoff as its source, through `node` or else through one node after another.
    pub async fn watch(&self, node: Option<usize>, rng: &mut StdRng) -> std::convert::Infallible {
        let actor = format!("{}/watch of {}", self.account.name, self.companion.session);
        loop {
            // A watch repeats no status, so only a new one shows what its node reports later.
            let lifetime_ms = node.map_or_else(|| rng.random_range(WATCH_LIFETIME_MS), |_| WATCH_LIFETIME_MS.start);
            let node = node.unwrap_or_else(|| rng.random_range(0..self.clients.node_count()));
            let caller = self.clients.recording(node, &actor);
            let source = self.device(Side::Source);
            let request = request_id(&self.clients.env);
            let mut watch = HandoffWatcher::new(caller, &source, &self.companion.session, request);
            let follow =
                async { while watch.next().await.is_ok_and(|open| open.is_some_and(|it| !it.state.has_ended())) {} };
            timeout(Duration::from_millis(lifetime_ms), follow).await.ok();
            sleep(CALL_INTERVAL).await;
        }
    }
}

/// Whether a device keeps trying after this refusal.
fn is_temporary(error: &Error) -> bool {
    matches!(error.reason(), Some(Reason::AccountLocked | Reason::NonceStale))
}
