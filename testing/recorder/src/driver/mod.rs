//! The workload driver shared by the simulator, the chaos runs and the demo.
//!
//! [`Driver`] retries a request on one node after another, under the same request id, and records every attempt.
//! [`TestAccount`] is an account with its devices, and runs whole operations such as a link through the driver.
//!
//! The simulator's seeds depend on the order of random draws and calls here. After changing it, check that every
//! mutant is still killed.

mod account;
mod linking;

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_check::Recorder;
use kindred_client::{Client, Device, Error, RetryPolicy};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, KeyType, SessionId, TicketId};
use parking_lot::Mutex;
use tokio::time::{Instant, sleep, timeout};

pub use self::account::{TestAccount, device_info, ended_sessions, push_bounded};
pub use self::linking::{LinkOptions, SignedApproval};
use crate::{RecordingClient, refusal, throttle};

/// The longest that a retry waits for the delay in a refusal, so that it still gets several attempts.
const RETRY_HINT_MAX: Duration = Duration::from_secs(2);

pub trait NodeSelector: Send + Sync {
    /// The node that takes a request meant for `node`. Both numbers wrap around the number of nodes.
    fn select(&self, node: usize) -> usize {
        node
    }

    /// Whether a retry loop should try this node.
    fn is_up(&self, _node: usize) -> bool {
        true
    }

    /// The node's name in error messages.
    fn name(&self, node: usize) -> String {
        format!("node {node}")
    }

    /// Called when an attempt is dropped because of [`Route::abandon_after`].
    fn on_abandoned(&self) {}

    /// Whether every node is known to accept P-256 device keys.
    fn accepts_p256(&self) -> bool {
        false
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Timing {
    /// The time limit for retries: no attempt starts later than this after the first.
    pub deadline: Duration,
    pub attempt: Duration,
    pub backoff: Duration,
    /// The delay after skipping a node that is down.
    pub skip: Duration,
}

impl Timing {
    /// The timing used by randomized workloads.
    pub const DEFAULT: Self = Self {
        deadline: Duration::from_secs(20),
        attempt: Duration::from_secs(2),
        backoff: Duration::from_millis(100),
        skip: Duration::from_millis(100),
    };
}

/// A client's name in the history. After a write with an unknown outcome it continues under a new name (`name~1`),
/// because that write may take effect after its next operation.
pub struct Actor {
    name: String,
    generation: AtomicU32,
}

impl Actor {
    pub fn new(name: impl Into<String>) -> Self {
        Self { name: name.into(), generation: AtomicU32::new(0) }
    }

    pub fn name(&self) -> String {
        match self.generation.load(Ordering::Relaxed) {
            0 => self.name.clone(),
            generation => format!("{}~{generation}", self.name),
        }
    }

    pub fn rename(&self) {
        self.generation.fetch_add(1, Ordering::Relaxed);
    }
}

/// The result of a request over all its attempts.
pub enum Reply<T> {
    Ok(T),
    /// The request was rejected and had no effect.
    Refused(Error),
    /// No attempt got a definite answer.
    Unknown,
}

impl<T> Reply<T> {
    pub fn ok(self) -> Option<T> {
        match self {
            Self::Ok(value) => Some(value),
            Self::Refused(_) | Self::Unknown => None,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Route {
    /// The node of the first attempt. Retries go to the following nodes in turn.
    pub first: usize,
    /// Drops the first attempt after this time, as if its reply were lost.
    pub abandon_after: Option<Duration>,
    /// Whether an unknown outcome renames the [`Actor`].
    pub is_write: bool,
    /// Sends every attempt to `first`.
    pub is_pinned: bool,
    /// Makes no second attempt, which leaves it to the cluster to finish what the first began.
    pub gives_up: bool,
}

impl Route {
    pub fn write(first: usize) -> Self {
        Self { is_write: true, ..Self::read(first) }
    }

    pub fn read(first: usize) -> Self {
        Self { first, abandon_after: None, is_write: false, is_pinned: false, gives_up: false }
    }
}

/// A session that was acknowledged to some client.
#[derive(Clone, Debug)]
pub struct KnownSession {
    pub account: AccountId,
    pub session: SessionId,
}

/// The records that a write to an account touches.
#[derive(Clone, Debug)]
pub struct WriteTarget {
    pub account: AccountId,
    /// The index of the account's home region.
    pub home: usize,
    /// The ticket, if the write is part of a pairing.
    pub ticket: Option<TicketId>,
}

/// A write and the node that it was sent to.
type WriteInFlight = Weak<(usize, WriteTarget)>;

pub struct Connections {
    /// The cluster id that devices sign for.
    pub cluster: ClusterId,
    /// The region names, by index.
    pub regions: Vec<String>,
    /// One client per node.
    pub nodes: Vec<Client>,
    /// A client of all nodes, which retries and resumes streams by itself.
    pub any_node: Client,
}

/// Sends the requests of a workload and tracks the sessions that it creates.
#[derive(Clone)]
pub struct Driver {
    pub recorder: Arc<Recorder>,
    pub env: Env,
    pub regions: Vec<String>,
    pub any_node: Client,
    cluster: ClusterId,
    nodes: Vec<Client>,
    node_names: Vec<String>,
    selector: Arc<dyn NodeSelector>,
    timing: Timing,
    sessions: Arc<Mutex<Vec<KnownSession>>>,
    suspended: Arc<Mutex<BTreeSet<SessionId>>>,
    in_flight: Arc<Mutex<Vec<WriteInFlight>>>,
}

impl Driver {
    /// A driver that limits each node's client to one attempt per call, so that every attempt is in the history.
    pub fn new(
        recorder: Arc<Recorder>,
        env: Env,
        Connections { cluster, regions, nodes, any_node }: Connections,
        selector: Arc<dyn NodeSelector>,
        timing: Timing,
    ) -> Arc<Self> {
        let once = RetryPolicy { attempts: 1, attempt: timing.attempt, ..RetryPolicy::default() };
        let node_names = (0..nodes.len()).map(|node| selector.name(node)).collect();
        // Calls through every third node get their nonces from NONCE_STALE, as those of older apps do.
        let nodes = nodes.into_iter().enumerate().map(|(node, client)| match node % 3 {
            2 => client.without_nonce_requests(),
            _ => client,
        });
        let nodes = nodes.map(|client| client.with_retry_policy(once)).collect();
        let (sessions, suspended, in_flight) = Default::default();
        Arc::new(Self {
            recorder,
            env,
            regions,
            any_node,
            cluster,
            nodes,
            node_names,
            selector,
            timing,
            sessions,
            suspended,
            in_flight,
        })
    }

    /// A driver that shares this one's connections and sessions, but retries with another deadline and backoff.
    pub fn with_retries(&self, deadline: Duration, backoff: Duration) -> Arc<Self> {
        Arc::new(Self { timing: Timing { deadline, backoff, ..self.timing }, ..self.clone() })
    }

    /// A driver with the same connections, whose calls go to another history.
    pub fn with_recorder(&self, recorder: Arc<Recorder>) -> Arc<Self> {
        Arc::new(Self { recorder, ..self.clone() })
    }

    /// Like [`Self::with_recorder`], and this driver does not learn of the other one's sessions either.
    pub fn isolated(&self, recorder: Arc<Recorder>) -> Arc<Self> {
        Arc::new(Self { recorder, sessions: Arc::default(), ..self.clone() })
    }

    /// A new device. Where the nodes accept them, one in four has a P-256 key; more would slow a simulation down.
    pub fn device(&self) -> Device {
        let seed: [u8; 32] = self.env.random();
        let is_p256 = seed[0].is_multiple_of(4) && self.selector.accepts_p256();
        Device::with_key_type(if is_p256 { KeyType::P256 } else { KeyType::Ed25519 }, &seed, self.cluster)
    }

    /// The client of the node that the selector chooses for `node`.
    pub fn client(&self, node: usize) -> &Client {
        &self.nodes[self.index(node)]
    }

    fn index(&self, node: usize) -> usize {
        self.selector.select(node) % self.nodes.len()
    }

    pub fn recording<'a>(&'a self, node: usize, actor: &'a str) -> RecordingClient<'a> {
        let index = self.index(node);
        RecordingClient { recorder: &self.recorder, client: &self.nodes[index], actor, node: &self.node_names[index] }
    }

    /// Repeats `attempt` until it succeeds, is refused, or the deadline passes.
    pub async fn retry<T>(
        &self,
        actor: &Actor,
        route: Route,
        attempt: impl AsyncFnMut(RecordingClient<'_>) -> Result<T, Error>,
    ) -> Reply<T> {
        self.attempts(actor, route, None, attempt).await.0
    }

    /// Like [`Self::retry`], for a request that must succeed. The error message begins with `what`.
    pub async fn require<T>(
        &self,
        what: &str,
        actor: &str,
        route: Route,
        attempt: impl AsyncFnMut(RecordingClient<'_>) -> Result<T, Error>,
    ) -> anyhow::Result<T> {
        match self.attempts(&Actor::new(actor), route, None, attempt).await {
            (Reply::Ok(value), _) => Ok(value),
            (_, last) => anyhow::bail!("{what} failed; {last}"),
        }
    }

    /// The retry loop. Also returns a description of the last failure.
    async fn attempts<T>(
        &self,
        actor: &Actor,
        mut route: Route,
        target: Option<WriteTarget>,
        mut attempt: impl AsyncFnMut(RecordingClient<'_>) -> Result<T, Error>,
    ) -> (Reply<T>, String) {
        let deadline = Instant::now() + self.timing.deadline;
        let mut node = route.first;
        let mut last = "every node is down".to_owned();
        while Instant::now() < deadline {
            let index = self.index(node);
            if !route.is_pinned && !self.selector.is_up(index) {
                sleep(self.timing.skip).await;
                node += 1;
                continue;
            }
            let name = actor.name();
            let in_flight = target.clone().map(|target| self.track(index, target));
            let call = attempt(self.recording(node, &name));
            let result = match route.abandon_after.take() {
                // The history gets a call without a return, and the node may still carry the request out.
                Some(after) => timeout(after, call).await.unwrap_or_else(|_| {
                    self.selector.on_abandoned();
                    Err(tonic::Status::deadline_exceeded("abandoned by the client").into())
                }),
                None => call.await,
            };
            drop(in_flight);
            let error = match result {
                Ok(value) => return (Reply::Ok(value), String::new()),
                Err(error) => error,
            };
            last = format!("{} returned {error}", self.selector.name(index));
            if refusal(&error).is_some() {
                return (Reply::Refused(error), last);
            }
            if route.is_write {
                actor.rename();
            }
            if route.gives_up {
                return (Reply::Unknown, last);
            }
            let hint = Duration::from_millis(throttle(&error).and_then(|it| it.retry_after_ms).unwrap_or(0));
            sleep(self.timing.backoff.max(hint.min(RETRY_HINT_MAX))).await;
            node += usize::from(!route.is_pinned);
        }
        (Reply::Unknown, format!("no answer within {} s: {last}", self.timing.deadline.as_secs()))
    }

    /// Lists a write as in flight until the returned handle is dropped.
    fn track(&self, node: usize, target: WriteTarget) -> Arc<(usize, WriteTarget)> {
        let write = Arc::new((node, target));
        let mut all = self.in_flight.lock();
        all.retain(|write| write.strong_count() > 0);
        all.push(Arc::downgrade(&write));
        write
    }

    /// The registrations, scans, approvals and unlinks that are in flight, each with the node that it was sent to.
    pub fn writes_in_flight(&self) -> Vec<(usize, WriteTarget)> {
        self.in_flight.lock().iter().filter_map(Weak::upgrade).map(Arc::unwrap_or_clone).collect()
    }

    pub fn add_session(&self, account: &AccountId, session: SessionId) {
        let mut sessions = self.sessions.lock();
        // The other side of the same link may have just added it.
        if sessions.iter().rev().take(256).all(|known| known.session != session) {
            sessions.push(KnownSession { account: account.clone(), session });
        }
    }

    pub fn sessions(&self) -> Vec<KnownSession> {
        self.sessions.lock().clone()
    }

    pub fn session_count(&self) -> usize {
        self.sessions.lock().len()
    }

    /// The session `back` places before the newest, or the oldest if there are too few.
    pub fn recent_session(&self, back: usize) -> Option<KnownSession> {
        let sessions = self.sessions.lock();
        sessions.get(sessions.len().saturating_sub(back + 1)).cloned()
    }

    pub fn mark_suspended(&self, session: SessionId) {
        self.suspended.lock().insert(session);
    }

    pub fn was_suspended(&self, session: &SessionId) -> bool {
        self.suspended.lock().contains(session)
    }
}
