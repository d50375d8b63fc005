//! Brings a caller's app, labels and address to the nodes that count what its call committed.
//!
//! None is in the log. The node that served the call sends a note to the leaders concerned. An event can
//! commit before its note arrives, so it waits a moment, and is otherwise counted without one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_admission::AddressPrefix;
use kindred_core::id::ShardId;
use kindred_health::recorder::retries::LatestValues;
use kindred_health::sources;
use kindred_health::steps::{Labels, labels};
use kindred_wire::app::App;
use kindred_wire::caller::CLIENT_ADDRESS_METADATA;
use kindred_wire::labels::{ClientLabels, GATEWAY_METADATA, LABELS_METADATA};
use kindred_wire::routing::health::{CallerNote, HealthRequest, Origin};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;
use tonic::metadata::MetadataMap;

use super::endings::hash;

const FLUSH_INTERVAL: Duration = Duration::from_millis(100);
/// Flushes for which an event waits for its note. That allows for two trips between regions.
const WAIT_FLUSHES: u64 = 10;
/// Events that wait, and notes for one node in one flush. Further ones go without.
const QUEUED_MAX: usize = 4_096;

/// The id of a ticket or of a request.
pub(crate) type Subject = [u8; 16];
type Count = Box<dyn FnOnce(&Caller) + Send>;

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
        Self { app: App::of_request(metadata), address: address.map(address_source), labels: labels.as_str().into() }
    }

    /// Adds this caller to `origin`, as the approver for `account`.
    pub(super) fn describe(&self, origin: Origin, account: &[u8]) -> Origin {
        Origin { approver: self.app.clone(), labels: self.labels.to_string(), sources: self.sources(account), ..origin }
    }

    /// The sources of what this caller did for `account`.
    pub(super) fn sources(&self, account: &[u8]) -> Vec<u32> {
        [Some(sources::account(hash(&[b"account source", account]))), self.address].into_iter().flatten().collect()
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

pub(super) fn address_source(address: AddressPrefix) -> u32 {
    sources::address(hash(&[b"address source", address.as_bytes()]))
}

#[derive(Default)]
struct State {
    known: LatestValues<u128, Arc<Caller>>,
    waiting: BTreeMap<Subject, Vec<Count>>,
    /// The subject of each waiting event, after the flush at which it stops waiting.
    deadlines: VecDeque<(u64, Subject)>,
    /// By the node that they are for.
    outgoing: BTreeMap<String, Vec<CallerNote>>,
    flushes: u64,
    is_flushing: bool,
}

pub(crate) struct Callers {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    node: String,
    /// Puts notes into the request that brings them to the same table on another node.
    request: fn(Vec<CallerNote>) -> HealthRequest,
    state: Mutex<State>,
}

impl Callers {
    pub(crate) fn new(shards: &Arc<dyn Shards>, request: fn(Vec<CallerNote>) -> HealthRequest) -> Self {
        Self { shards: Arc::downgrade(shards), node: shards.node_name(), request, state: Mutex::default() }
    }

    pub(crate) fn get(&self, subject: &Subject) -> Option<Arc<Caller>> {
        self.state.lock().known.get(&u128::from_le_bytes(*subject)).cloned()
    }

    /// Tells this node and the leaders of `concerned` who made a call that has succeeded.
    pub(super) fn announce(self: &Arc<Self>, subject: Subject, caller: Caller, concerned: &[Option<ShardId>]) {
        self.forward(subject, &caller, concerned);
        self.learn(subject, caller);
    }

    /// Tells only the other nodes.
    pub(super) fn forward(self: &Arc<Self>, subject: Subject, caller: &Caller, concerned: &[Option<ShardId>]) {
        let Some(shards) = self.shards.upgrade() else { return };
        let mut leaders: Vec<_> = concerned.iter().flatten().filter_map(|shard| shards.leader(*shard)).collect();
        leaders.dedup();
        leaders.retain(|leader| *leader != self.node);
        for leader in leaders {
            let mut state = self.state.lock();
            let Caller { app, address, labels } = caller.clone();
            let notes = state.outgoing.entry(leader).or_default();
            notes.extend((notes.len() < QUEUED_MAX).then(|| CallerNote {
                subject: subject.to_vec(),
                app,
                address,
                labels: labels.to_string(),
            }));
            self.start_flushing(&mut state);
        }
    }

    pub(crate) fn receive(&self, notes: Vec<CallerNote>) {
        for CallerNote { subject, app, address, labels } in notes {
            if let Ok(subject) = subject.try_into() {
                self.learn(subject, Caller { app, address, labels: labels.into() });
            }
        }
    }

    fn learn(&self, subject: Subject, caller: Caller) {
        let caller = Arc::new(caller);
        let mut state = self.state.lock();
        let waiting = state.waiting.remove(&subject);
        state.known.insert(u128::from_le_bytes(subject), caller.clone());
        drop(state);
        waiting.into_iter().flatten().for_each(|count| count(&caller));
    }

    /// Calls `count` once the caller is known, or the wait for it is over.
    pub(super) fn when_known(self: &Arc<Self>, subject: Subject, count: impl FnOnce(&Caller) + Send + 'static) {
        let mut state = self.state.lock();
        let known = state.known.get(&u128::from_le_bytes(subject)).cloned();
        if known.is_none() && state.deadlines.len() < QUEUED_MAX && self.start_flushing(&mut state) {
            let deadline = state.flushes + WAIT_FLUSHES;
            state.deadlines.push_back((deadline, subject));
            return state.waiting.entry(subject).or_default().push(Box::new(count));
        }
        drop(state);
        count(&known.unwrap_or_default());
    }

    /// Returns false outside a runtime.
    fn start_flushing(self: &Arc<Self>, state: &mut State) -> bool {
        let Ok(runtime) = tokio::runtime::Handle::try_current() else { return false };
        if !std::mem::replace(&mut state.is_flushing, true) {
            runtime.spawn(self.clone().flush());
        }
        true
    }

    async fn flush(self: Arc<Self>) {
        loop {
            tokio::time::sleep(FLUSH_INTERVAL).await;
            let Some(shards) = self.shards.upgrade() else { return };
            let (outgoing, overdue, is_last) = self.take_due();
            overdue.into_iter().for_each(|count| count(&Caller::default()));
            for (node, callers) in outgoing {
                // In a task of its own, so that a silent node delays no other.
                let shards = shards.clone();
                let request = (self.request)(callers);
                tokio::spawn(async move { shards.peer_health(node, request).await });
            }
            if is_last {
                return;
            }
        }
    }

    fn take_due(&self) -> (BTreeMap<String, Vec<CallerNote>>, Vec<Count>, bool) {
        let mut guard = self.state.lock();
        let mut overdue = Vec::new();
        let State { waiting, deadlines, outgoing, flushes, is_flushing, .. } = &mut *guard;
        *flushes += 1;
        deadlines.retain(|(deadline, subject)| {
            if *deadline <= *flushes {
                overdue.extend(waiting.remove(subject).into_iter().flatten());
            }
            waiting.contains_key(subject)
        });
        *is_flushing = !deadlines.is_empty();
        (std::mem::take(outgoing), overdue, !*is_flushing)
    }
}
