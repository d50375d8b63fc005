//! Brings a caller's app, labels and address to the nodes that count what its call committed.
//!
//! None is in the log. The node that served the call sends a note to the leaders concerned. An event can
//! commit before its note arrives, so it waits a moment, and is otherwise counted without one.

use std::collections::BTreeMap;
use std::sync::Arc;

use kindred_admission::AddressPrefix;
use kindred_core::id::ShardId;
use kindred_health::recorder::Deadlines;
use kindred_health::sources;
use kindred_health::steps::{Labels, labels};
use kindred_wire::app::App;
use kindred_wire::caller::CLIENT_ADDRESS_METADATA;
use kindred_wire::labels::{ClientLabels, GATEWAY_METADATA, LABELS_METADATA};
use kindred_wire::routing::health::{CallerNote, HealthRequest, Origin};
use kindred_wire::shards::Shards;
use lru::LruCache;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use crate::health::monitor::Monitor;
use crate::recent::latest;

/// Flushes for which an event waits for its note. That allows for two trips between regions.
const WAIT_FLUSHES: u64 = 10;
/// Notes for one node in one flush. Further ones are dropped.
const OUTGOING_MAX: usize = 4_096;

/// The id of a ticket or of a request.
pub(crate) type Subject = [u8; 16];
type Count = Box<dyn FnOnce(&Monitor, &Caller) + Send>;

/// What a request's metadata says about its device. None of it is signed.
#[derive(Clone, Default)]
pub(crate) struct Caller {
    pub(crate) app: Option<App>,
    pub(super) address: Option<u32>,
    /// Its details, in the form of [`Labels::as_str`].
    pub(super) labels: Arc<str>,
}

impl Caller {
    pub(in crate::health) fn new(metadata: &MetadataMap, labels: &Labels) -> Self {
        let address = metadata.get(CLIENT_ADDRESS_METADATA).and_then(|it| AddressPrefix::parse(it.to_str().ok()?));
        let address = address.map(|it| sources::of_address(it.as_bytes()));
        Self { app: App::of_request(metadata), address, labels: labels.as_str().into() }
    }

    /// Adds this caller to `origin`, as the approver for `account`.
    pub(super) fn describe(&self, origin: Origin, account: &[u8]) -> Origin {
        Origin { approver: self.app.clone(), labels: self.labels.to_string(), sources: self.sources(account), ..origin }
    }

    /// The sources of what this caller did for `account`.
    pub(super) fn sources(&self, account: &[u8]) -> Vec<u32> {
        [Some(sources::of_account(account)), self.address].into_iter().flatten().collect()
    }
}

/// The labels of a request's device and gateway, for the party whose dimensions begin with `prefix`.
pub(crate) fn request_labels(metadata: &MetadataMap, prefix: &str) -> Labels {
    let text = |key| metadata.get(key).and_then(|value| value.to_str().ok());
    let mut labels = Labels::default();
    text(LABELS_METADATA).into_iter().for_each(|it| labels.push_client(prefix, &ClientLabels::parse(it)));
    text(GATEWAY_METADATA).into_iter().for_each(|name| labels.push_as(prefix, labels::GATEWAY, name));
    labels
}

struct State {
    known: LruCache<Subject, Arc<Caller>>,
    /// Their deadlines are numbers of flushes.
    waiting: Deadlines<Subject, Vec<Count>>,
    flushes: u64,
    /// By the node that they are for.
    outgoing: BTreeMap<String, Vec<CallerNote>>,
}

pub(crate) struct Callers(Mutex<State>);

impl Default for Callers {
    fn default() -> Self {
        Self(Mutex::new(State {
            known: latest(),
            waiting: Deadlines::default(),
            flushes: 0,
            outgoing: BTreeMap::new(),
        }))
    }
}

impl Callers {
    pub(crate) fn get(&self, subject: &Subject) -> Option<Arc<Caller>> {
        self.0.lock().known.peek(subject).cloned()
    }

    /// Tells this node and the leaders of `concerned` who made a call that has succeeded.
    pub(super) fn announce(&self, monitor: &Monitor, subject: Subject, caller: Caller, concerned: &[Option<ShardId>]) {
        self.forward(monitor, subject, &caller, concerned);
        self.learn(monitor, subject, caller);
    }

    /// Tells only the other nodes.
    pub(super) fn forward(&self, monitor: &Monitor, subject: Subject, caller: &Caller, concerned: &[Option<ShardId>]) {
        let Some(shards) = monitor.shards.upgrade() else { return };
        let mut leaders: Vec<_> = concerned.iter().flatten().filter_map(|shard| shards.leader(*shard)).collect();
        leaders.dedup();
        for leader in leaders.into_iter().filter(|leader| *leader != monitor.node) {
            let Caller { app, address, labels } = caller.clone();
            let mut state = self.0.lock();
            let notes = state.outgoing.entry(leader).or_default();
            if notes.len() < OUTGOING_MAX {
                notes.push(CallerNote { subject: subject.to_vec(), app, address, labels: labels.to_string() });
            }
        }
    }

    pub(crate) fn receive(&self, monitor: &Monitor, notes: Vec<CallerNote>) {
        for CallerNote { subject, app, address, labels } in notes {
            if let Ok(subject) = subject.try_into() {
                self.learn(monitor, subject, Caller { app, address, labels: labels.into() });
            }
        }
    }

    fn learn(&self, monitor: &Monitor, subject: Subject, caller: Caller) {
        let caller = Arc::new(caller);
        let mut state = self.0.lock();
        let waiting = state.waiting.remove(&subject);
        state.known.put(subject, caller.clone());
        drop(state);
        waiting.into_iter().flatten().for_each(|count| count(monitor, &caller));
    }

    /// Calls `count` once the caller is known, or the wait for it is over.
    pub(super) fn when_known(
        &self,
        monitor: &Monitor,
        subject: Subject,
        count: impl FnOnce(&Monitor, &Caller) + Send + 'static,
    ) {
        let mut state = self.0.lock();
        if let Some(caller) = state.known.peek(&subject).cloned() {
            drop(state);
            return count(monitor, &caller);
        }
        if let Some(waiting) = state.waiting.get_mut(&subject) {
            return waiting.push(Box::new(count));
        }
        let deadline = state.flushes + WAIT_FLUSHES;
        let excess = state.waiting.insert(subject, deadline, vec![Box::new(count)]);
        drop(state);
        excess.into_iter().flatten().for_each(|count| count(monitor, &Caller::default()));
    }

    /// Counts the events that have waited in vain, and returns the notes for other nodes.
    fn take_outgoing(&self, monitor: &Monitor) -> BTreeMap<String, Vec<CallerNote>> {
        let mut state = self.0.lock();
        state.flushes += 1;
        let State { waiting, flushes, outgoing, .. } = &mut *state;
        let overdue: Vec<_> = std::iter::from_fn(|| waiting.take_due(*flushes)).flat_map(|(.., all)| all).collect();
        let outgoing = std::mem::take(outgoing);
        drop(state);
        overdue.into_iter().for_each(|count| count(monitor, &Caller::default()));
        outgoing
    }
}

pub(in crate::health) async fn flush(monitor: Arc<Monitor>, shards: Arc<dyn Shards>) {
    let mut requests = BTreeMap::<String, HealthRequest>::new();
    for (node, notes) in monitor.counts.openers.take_outgoing(&monitor) {
        requests.entry(node).or_default().openers = notes;
    }
    for (node, notes) in monitor.callers.take_outgoing(&monitor) {
        requests.entry(node).or_default().callers = notes;
    }
    for (node, request) in requests {
        // In a task of its own, so that a silent node delays no other.
        let shards = shards.clone();
        tokio::spawn(async move { shards.peer_health(node, request).await });
    }
}
