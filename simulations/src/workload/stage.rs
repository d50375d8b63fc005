//! How far a run has come: the world and the clients tell each other.

use std::path::Path;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use kindred_check::Recorder;
use tokio::sync::oneshot;
use tokio::sync::watch;

use super::plan::Trouble;
use crate::faults::{Counts, Fault, Injection};
use crate::summary::Violation;

/// The parts of a run, in order. The world moves to those marked *w*, the clients to those marked *c*.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Phase {
    /// Faults happen, people go about their business.
    Storm = 0,
    /// *w* Nothing is broken any more; people finish what they are at, and learn what became of the rest.
    Heal = 1,
    /// *c* Nobody changes anything, so that replicas can be compared.
    Quiet = 2,
    /// *w* All replicas were seen equal. Everybody links once more, and every session is asked about.
    Serve = 3,
    /// *c* It is over.
    Done = 4,
}

impl Phase {
    const ALL: [Self; 5] = [Self::Storm, Self::Heal, Self::Quiet, Self::Serve, Self::Done];
}

/// Shared by the world and the clients of one run.
pub struct Stage {
    phase: AtomicU8,
    now_us: Arc<AtomicU64>,
    /// The history.
    pub recorder: Arc<Recorder>,
    found: Mutex<Vec<Violation>>,
    fired: Mutex<Counts>,
    errands: Mutex<Vec<(usize, Trouble)>>,
    orders: Mutex<Orders>,
    serving: watch::Sender<Vec<usize>>,
}

/// What a story asks of the world.
#[derive(Default)]
struct Orders {
    open: Vec<(Order, oneshot::Sender<bool>)>,
    /// How many were carried out, or refused.
    is_told: bool,
}

/// Something that a story asks of the world.
#[derive(Clone, Debug, PartialEq)]
pub enum Order {
    /// This is to go wrong.
    Inject(Injection),
    /// Everything is to be whole again.
    Heal,
    /// This node is to come to the cluster.
    Enter(usize),
    /// This node has left it, and is to be stopped.
    Retire(usize),
    /// All others are gone for good, and what this node has is to become the cluster.
    Recover(usize),
    /// The same of some node that has all that was decided, if there is one.
    RecoverWhole,
}

impl Stage {
    /// With a history that is kept in memory, and written to this file as well if there is one.
    pub fn new(history: Option<&Path>) -> Result<Arc<Self>, kindred_check::Error> {
        let now_us = Arc::new(AtomicU64::new(0));
        let clock = now_us.clone();
        let read = move || clock.load(Ordering::Relaxed);
        let recorder = match history {
            Some(path) => Recorder::to_file(path, read)?,
            None => Recorder::in_memory(read),
        };
        Ok(Arc::new(Self {
            phase: AtomicU8::new(0),
            now_us,
            recorder: Arc::new(recorder),
            found: Mutex::default(),
            fired: Mutex::default(),
            errands: Mutex::default(),
            orders: Mutex::default(),
            serving: watch::Sender::default(),
        }))
    }

    /// Where the run stands.
    pub fn phase(&self) -> Phase {
        Phase::ALL[usize::from(self.phase.load(Ordering::Relaxed)).min(Phase::ALL.len() - 1)]
    }

    /// It goes on; never back.
    pub fn reach(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::Relaxed);
    }

    /// Completes once the run has come so far.
    pub async fn wait(&self, phase: Phase) {
        while self.phase() < phase {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Something that must not be.
    pub fn violates(&self, mut violation: Violation) {
        violation.at_us.get_or_insert(self.now_us.load(Ordering::Relaxed));
        lock(&self.found).push(violation);
    }

    /// What was found so far.
    pub fn found(&self) -> Vec<Violation> {
        lock(&self.found).clone()
    }

    /// Clients did something of this kind: it counts.
    pub fn fired(&self, fault: Fault) {
        lock(&self.fired).add(fault);
    }

    /// What clients did, by kind.
    pub fn faults(&self) -> Counts {
        lock(&self.fired).clone()
    }

    /// An event of the plan, with its index, that clients bring about.
    pub fn errand(&self, index: usize, trouble: Trouble) {
        lock(&self.errands).push((index, trouble));
    }

    /// The next errand of this account.
    pub fn take_errand(&self, account: usize) -> Option<(usize, Trouble)> {
        let mut errands = lock(&self.errands);
        let at = errands.iter().position(|(_, trouble)| trouble.account == account)?;
        Some(errands.remove(at))
    }

    /// Indexes of the nodes that are part of the cluster.
    pub fn serving(&self) -> Vec<usize> {
        self.serving.borrow().clone()
    }

    /// These are, from now on.
    pub fn set_serving(&self, nodes: Vec<usize>) {
        self.serving.send_if_modified(|serving| std::mem::replace(serving, nodes.clone()) != nodes);
    }

    /// Hears of each change.
    pub fn watch_serving(&self) -> watch::Receiver<Vec<usize>> {
        self.serving.subscribe()
    }

    /// Completes once the world has carried it out; after the storm it carries out nothing more.
    pub async fn order(&self, order: Order) -> bool {
        let (done, is_done) = oneshot::channel();
        lock(&self.orders).open.push((order, done));
        is_done.await.unwrap_or(false)
    }

    /// What a story asked for; the world carries it out at once, and says whether it could.
    pub fn take_orders(&self) -> Vec<(Order, oneshot::Sender<bool>)> {
        std::mem::take(&mut lock(&self.orders).open)
    }

    /// The story is told to its end.
    pub fn story_is_over(&self) {
        lock(&self.orders).is_told = true;
    }

    /// Whether it is.
    pub fn is_story_over(&self) -> bool {
        lock(&self.orders).is_told
    }

    /// Moves the clock of the history, which stands still within a step of the world.
    pub fn set_now_us(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}
