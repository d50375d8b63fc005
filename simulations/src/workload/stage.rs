//! The state that the world and the clients share during a run.

use std::path::Path;
use std::sync::atomic::{AtomicU8, AtomicU64, Ordering};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use kindred_check::Recorder;
use tokio::sync::oneshot;
use tokio::sync::watch;

use super::plan::Trouble;
use crate::faults::{Counts, Fault, Injection};
use crate::summary::Violation;

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u8)]
pub enum Phase {
    /// Faults are injected under load.
    Storm = 0,
    /// Set by the world once all faults are healed. Clients finish and resolve their requests.
    Heal = 1,
    /// Set by the clients once they stop writing, so that replicas can be compared.
    Quiet = 2,
    /// Set by the world once the replicas have converged. Clients run the final checks.
    Serve = 3,
    /// Set by the clients after the final checks.
    Done = 4,
}

impl Phase {
    const ALL: [Self; 5] = [Self::Storm, Self::Heal, Self::Quiet, Self::Serve, Self::Done];
}

pub struct Stage {
    phase: AtomicU8,
    now_us: Arc<AtomicU64>,
    /// Records the history.
    pub recorder: Arc<Recorder>,
    found: Mutex<Vec<Violation>>,
    faults: Mutex<Counts>,
    errands: Mutex<Vec<(usize, Trouble)>>,
    orders: Mutex<Orders>,
    serving: watch::Sender<Vec<usize>>,
}

#[derive(Default)]
struct Orders {
    open: Vec<(Order, oneshot::Sender<bool>)>,
    /// Whether the script has finished.
    is_told: bool,
}

/// A request to the world from a script or a topology event.
#[derive(Clone, Debug, PartialEq)]
pub enum Order {
    Inject(Injection),
    /// Heals all faults.
    Heal,
    /// Starts the node so that it joins the cluster.
    Enter(usize),
    /// Stops a node that has left the cluster.
    Retire(usize),
    /// Destroys all other nodes and recovers the cluster from this one.
    Recover(usize),
    /// Like `Recover`, from any node that has every committed entry, if there is one.
    RecoverWhole,
}

impl Stage {
    /// Keeps the history in memory and, if `history` is set, also writes it to that file.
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
            faults: Mutex::default(),
            errands: Mutex::default(),
            orders: Mutex::default(),
            serving: watch::Sender::default(),
        }))
    }

    pub fn phase(&self) -> Phase {
        Phase::ALL[usize::from(self.phase.load(Ordering::Relaxed)).min(Phase::ALL.len() - 1)]
    }

    /// Advances to `phase`. The phase never goes back.
    pub fn reach(&self, phase: Phase) {
        self.phase.fetch_max(phase as u8, Ordering::Relaxed);
    }

    /// Waits until the run reaches `phase`.
    pub async fn wait(&self, phase: Phase) {
        while self.phase() < phase {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    }

    /// Records a violation, at the current time unless it has one.
    pub fn violates(&self, mut violation: Violation) {
        violation.at_us.get_or_insert(self.now_us.load(Ordering::Relaxed));
        self.found.lock().push(violation);
    }

    pub fn found(&self) -> Vec<Violation> {
        self.found.lock().clone()
    }

    /// Counts a fault that clients injected.
    pub fn fired(&self, fault: Fault) {
        self.faults.lock().add(fault);
    }

    /// Counts of the faults that clients injected.
    pub fn faults(&self) -> Counts {
        self.faults.lock().clone()
    }

    /// Queues a client fault with its plan index.
    pub fn errand(&self, index: usize, trouble: Trouble) {
        self.errands.lock().push((index, trouble));
    }

    /// Takes the next queued fault of an account.
    pub fn take_errand(&self, account: usize) -> Option<(usize, Trouble)> {
        let mut errands = self.errands.lock();
        let at = errands.iter().position(|(_, trouble)| trouble.account == account)?;
        Some(errands.remove(at))
    }

    /// Indexes of the nodes in the cluster.
    pub fn serving(&self) -> Vec<usize> {
        self.serving.borrow().clone()
    }

    pub fn set_serving(&self, nodes: Vec<usize>) {
        self.serving.send_if_modified(|serving| std::mem::replace(serving, nodes.clone()) != nodes);
    }

    pub fn watch_serving(&self) -> watch::Receiver<Vec<usize>> {
        self.serving.subscribe()
    }

    /// Waits until the world has handled the command. Returns false if it was refused.
    pub async fn order(&self, order: Order) -> bool {
        let (done, is_done) = oneshot::channel();
        self.orders.lock().open.push((order, done));
        is_done.await.unwrap_or(false)
    }

    /// Takes the queued commands, each with the channel for its result.
    pub fn take_orders(&self) -> Vec<(Order, oneshot::Sender<bool>)> {
        std::mem::take(&mut self.orders.lock().open)
    }

    pub fn story_is_over(&self) {
        self.orders.lock().is_told = true;
    }

    pub fn is_story_over(&self) -> bool {
        self.orders.lock().is_told
    }

    /// Sets the history's clock, which is constant within a step of the world.
    pub fn set_now_us(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }
}
