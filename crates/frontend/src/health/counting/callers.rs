//! Brings a caller's app and address to the nodes that count what its call committed.
//!
//! Neither is in the log. The node that served a scan or an unlink sends a note to the leaders concerned. An event can
//! commit before its note arrives, so it waits a moment, and is otherwise counted without one.

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Weak};
use std::time::Duration;

use kindred_admission::AddressPrefix;
use kindred_core::id::ShardId;
use kindred_health::recorder::retries::RecentValues;
use kindred_health::sources;
use kindred_wire::app::App;
use kindred_wire::caller::CLIENT_ADDRESS_METADATA;
use kindred_wire::routing::health::{CallerNote, HealthRequest};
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
}

impl Caller {
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        let address = metadata.get(CLIENT_ADDRESS_METADATA).and_then(|it| AddressPrefix::parse(it.to_str().ok()?));
        Self { app: App::of_request(metadata), address: address.map(address_source) }
    }

    /// The sources of what this caller did for `account`.
    pub(super) fn sources(&self, account: &[u8]) -> Vec<u32> {
        [Some(sources::account(hash(&[b"account source", account]))), self.address].into_iter().flatten().collect()
    }
}

pub(super) fn address_source(address: AddressPrefix) -> u32 {
    sources::address(hash(&[b"address source", address.as_bytes()]))
}

#[derive(Default)]
struct State {
    known: RecentValues<Subject, Caller>,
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
    state: Mutex<State>,
}

impl Callers {
    pub(crate) fn new(shards: &Arc<dyn Shards>) -> Self {
        Self { shards: Arc::downgrade(shards), state: Mutex::default() }
    }

    pub(crate) fn get(&self, subject: &Subject) -> Option<Caller> {
        self.state.lock().known.get(subject).cloned()
    }

    /// Tells this node and the leaders of `concerned` who made a call that has succeeded.
    pub(super) fn announce(self: &Arc<Self>, subject: Subject, caller: Caller, concerned: &[Option<ShardId>]) {
        let Some(shards) = self.shards.upgrade() else { return };
        let mut leaders: Vec<_> = concerned.iter().flatten().filter_map(|shard| shards.leader(*shard)).collect();
        leaders.dedup();
        leaders.retain(|leader| *leader != shards.node_name());
        for leader in leaders {
            let mut state = self.state.lock();
            let Caller { app, address } = caller.clone();
            let notes = state.outgoing.entry(leader).or_default();
            notes.extend((notes.len() < QUEUED_MAX).then(|| CallerNote { subject: subject.to_vec(), app, address }));
            self.start_flushing(&mut state);
        }
        self.learn(subject, caller);
    }

    pub(crate) fn receive(&self, notes: Vec<CallerNote>) {
        for CallerNote { subject, app, address } in notes {
            if let Ok(subject) = subject.try_into() {
                self.learn(subject, Caller { app, address });
            }
        }
    }

    fn learn(&self, subject: Subject, caller: Caller) {
        let mut state = self.state.lock();
        let waiting = state.waiting.remove(&subject);
        state.known.entry(subject).clone_from(&caller);
        drop(state);
        waiting.into_iter().flatten().for_each(|count| count(&caller));
    }

    /// Calls `count` once the caller is known, or the wait for it is over.
    pub(super) fn when_known(self: &Arc<Self>, subject: Subject, count: impl FnOnce(&Caller) + Send + 'static) {
        let mut state = self.state.lock();
        let known = state.known.get(&subject).cloned();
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
                let request = HealthRequest { callers, ..HealthRequest::default() };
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
