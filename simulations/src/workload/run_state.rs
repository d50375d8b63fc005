//! The state that the world and the clients share during a run.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kindred_check::{CheckerCounts, Note, Recorder};
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::plan::ClientFault;
use crate::faults::{Fault, FaultCounts, Injection};
use crate::summary::Violation;
use crate::workload::checks::backups::RestoredBackup;
use crate::workload::checks::replies::Expectation;
use crate::world::EventKind;

/// The phases of a run, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Phase {
    /// Faults are injected under load.
    Faults,
    /// All faults are healed, and clients finish and resolve their requests.
    Heal,
    /// Clients have stopped writing, so that replicas can be compared.
    Quiet,
    /// The replicas have converged, and clients run the final checks.
    Serve,
    /// Clients have finished the final checks.
    Checked,
    /// The drill `lone_fault` or `lost_writes` runs.
    Disaster,
    Done,
}

/// Whether the cluster accepts the requests that need the current cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollout {
    /// A member runs the first release, so they must be refused.
    Mixed,
    /// Some nodes may accept them and others not yet.
    Pending,
    /// Every member has recorded the current version.
    Finalized,
}

pub struct RunState {
    phase: watch::Sender<Phase>,
    rollout: Mutex<Rollout>,
    now_us: Arc<AtomicU64>,
    pub recorder: Arc<Recorder>,
    violations: Mutex<Vec<Violation>>,
    faults: Mutex<FaultCounts>,
    client_faults: Mutex<Vec<(usize, ClientFault)>>,
    commands: Mutex<CommandQueue>,
    restored_backups: Mutex<Vec<RestoredBackup>>,
    expectations: Mutex<Vec<Expectation>>,
    checker_counts: Mutex<CheckerCounts>,
    recoveries: AtomicU64,
    budget_resets: AtomicU64,
    /// How many faults that duplicate requests have begun, and how many have ended.
    duplications_begun: AtomicU64,
    duplications_ended: AtomicU64,
    /// The nodes without a process, each with the time at which it ended.
    down_since_us: Mutex<BTreeMap<usize, u64>>,
    /// Until when each node has known of an open incident; `u64::MAX` if it still does.
    incident_until_us: Mutex<BTreeMap<usize, u64>>,
    members: watch::Sender<Vec<usize>>,
    node_names: Vec<String>,
    /// What the drill is waiting for.
    drill_goal: Mutex<String>,
    is_vacuous: AtomicBool,
}

#[derive(Default)]
struct CommandQueue {
    pending: Vec<(WorldCommand, oneshot::Sender<bool>)>,
    is_script_done: bool,
}

/// A request to the world from a script or a topology event.
#[derive(Clone, Debug, PartialEq)]
pub enum WorldCommand {
    Inject(Injection),
    Heal,
    /// Starts the node so that it joins the cluster.
    AddNode(usize),
    /// Stops a node that has left the cluster.
    RemoveNode(usize),
    /// Destroys all nodes except the given one and recovers the cluster onto it, unless bit rot prevents that.
    Recover(usize),
    /// Like `Recover`, from any node that has every committed entry, if there is one.
    RecoverUpToDate,
    /// Changes nothing. Succeeds if every replica is where the placement rules want it.
    CheckPlacement,
}

impl RunState {
    /// Keeps the history in memory and, if `history` is set, also writes it to that file.
    pub fn new(history: Option<&Path>, node_names: &[String]) -> Result<Arc<Self>, kindred_check::Error> {
        let now_us = Arc::new(AtomicU64::new(0));
        let clock = now_us.clone();
        let read = move || clock.load(Ordering::Relaxed);
        let recorder = match history {
            Some(path) => Recorder::to_file(path, read)?,
            None => Recorder::in_memory(read),
        };
        Ok(Arc::new(Self {
            phase: watch::Sender::new(Phase::Faults),
            rollout: Mutex::new(Rollout::Pending),
            now_us,
            recorder: Arc::new(recorder),
            violations: Mutex::default(),
            faults: Mutex::default(),
            client_faults: Mutex::default(),
            commands: Mutex::default(),
            restored_backups: Mutex::default(),
            expectations: Mutex::default(),
            checker_counts: Mutex::default(),
            recoveries: AtomicU64::new(0),
            budget_resets: AtomicU64::new(0),
            duplications_begun: AtomicU64::new(0),
            duplications_ended: AtomicU64::new(0),
            down_since_us: Mutex::default(),
            incident_until_us: Mutex::default(),
            members: watch::Sender::default(),
            node_names: node_names.to_vec(),
            drill_goal: Mutex::new("its clients".to_owned()),
            is_vacuous: AtomicBool::new(false),
        }))
    }

    pub fn phase(&self) -> Phase {
        *self.phase.borrow()
    }

    /// Advances to `phase`. The phase never goes back.
    pub fn advance_to(&self, phase: Phase) {
        self.phase.send_modify(|current| *current = phase.max(*current));
    }

    pub async fn wait(&self, phase: Phase) {
        _ = self.phase.subscribe().wait_for(|current| *current >= phase).await;
    }

    pub fn rollout(&self) -> Rollout {
        *self.rollout.lock()
    }

    /// A finalized rollout stays so, even while a wiped node does not know the version.
    pub fn set_rollout(&self, rollout: Rollout) {
        let mut current = self.rollout.lock();
        if *current != Rollout::Finalized {
            *current = rollout;
        }
    }

    /// Records a violation, at the current time unless it has one.
    pub fn report_violation(&self, mut violation: Violation) {
        violation.at_us.get_or_insert(self.now_us.load(Ordering::Relaxed));
        self.violations.lock().push(violation);
    }

    pub fn record_step(&self, actor: &str, name: &str, took: Duration) {
        let ms = u64::try_from(took.as_millis()).unwrap_or(u64::MAX);
        self.recorder.note(actor, Note::Step { name: name.into(), ms });
    }

    pub fn violations(&self) -> Vec<Violation> {
        self.violations.lock().clone()
    }

    pub fn drill_goal(&self) -> String {
        self.drill_goal.lock().clone()
    }

    pub fn set_drill_goal(&self, goal: String) {
        *self.drill_goal.lock() = goal;
    }

    /// Marks a run whose faults kept its drill from starting.
    pub fn mark_vacuous(&self) {
        self.is_vacuous.store(true, Ordering::Relaxed);
    }

    pub fn is_vacuous(&self) -> bool {
        self.is_vacuous.load(Ordering::Relaxed)
    }

    pub fn node_name(&self, node: usize) -> String {
        self.node_names.get(node).cloned().unwrap_or_default()
    }

    /// Counts a fault that clients injected.
    pub fn count_fault(&self, fault: Fault) {
        self.faults.lock().add(fault);
    }

    pub fn faults(&self) -> FaultCounts {
        self.faults.lock().clone()
    }

    /// Queues a client fault with its plan index.
    pub fn queue_client_fault(&self, index: usize, fault: ClientFault) {
        self.client_faults.lock().push((index, fault));
    }

    pub fn take_client_fault(&self, account: usize) -> Option<(usize, ClientFault)> {
        let mut queue = self.client_faults.lock();
        let at = queue.iter().position(|(_, fault)| fault.account == account)?;
        Some(queue.remove(at))
    }

    /// Indexes of the nodes in the cluster.
    pub fn members(&self) -> Vec<usize> {
        self.members.borrow().clone()
    }

    pub fn set_members(&self, nodes: Vec<usize>) {
        self.members.send_if_modified(|members| std::mem::replace(members, nodes.clone()) != nodes);
    }

    pub fn watch_members(&self) -> watch::Receiver<Vec<usize>> {
        self.members.subscribe()
    }

    /// Waits until the world has handled the command. Returns false if it was refused.
    pub async fn send_command(&self, command: WorldCommand) -> bool {
        let (done, is_done) = oneshot::channel();
        self.commands.lock().pending.push((command, done));
        is_done.await.unwrap_or(false)
    }

    pub fn take_commands(&self) -> Vec<(WorldCommand, oneshot::Sender<bool>)> {
        std::mem::take(&mut self.commands.lock().pending)
    }

    pub fn finish_script(&self) {
        self.commands.lock().is_script_done = true;
    }

    pub fn is_script_done(&self) -> bool {
        self.commands.lock().is_script_done
    }

    /// Queues a restored backup for the comparison with the reference model.
    pub fn push_restored_backup(&self, backup: RestoredBackup) {
        self.restored_backups.lock().push(backup);
    }

    pub fn take_restored_backups(&self) -> Vec<RestoredBackup> {
        std::mem::take(&mut self.restored_backups.lock())
    }

    /// Queues a reply for the comparison with the reference model.
    pub fn push_expectation(&self, expectation: Expectation) {
        self.expectations.lock().push(expectation);
    }

    pub fn take_expectations(&self) -> Vec<Expectation> {
        std::mem::take(&mut self.expectations.lock())
    }

    /// Counts a case of a check that the workload makes. Returns whether it must be judged.
    pub fn judges(&self, rule: &str, is_excused: bool) -> bool {
        self.checker_counts.lock().judges(rule, is_excused)
    }

    pub fn checker_counts(&self) -> CheckerCounts {
        self.checker_counts.lock().clone()
    }

    pub fn observe(&self, event: &EventKind) {
        match event {
            EventKind::Killed { node, .. } | EventKind::Died { node, .. } => {
                self.down_since_us.lock().insert(*node, self.now_us());
            }
            EventKind::Started { node, .. } => _ = self.down_since_us.lock().remove(node),
            EventKind::Linking { node, state, .. } => {
                let mut all = self.incident_until_us.lock();
                let until_us = all.entry(*node).or_default();
                let is_open = state.incidents.iter().any(|incident| incident.is_open);
                *until_us = if is_open { u64::MAX } else { self.now_us().min(*until_us) };
            }
            _ => {}
        }
        let duplicates = |it: &Injection| matches!(it.fault(), Fault::MessageDuplicate | Fault::RequestReplay);
        let counter = match event {
            EventKind::Injected(injection) if duplicates(injection) => &self.duplications_begun,
            EventKind::Healed(injection) if duplicates(injection) => &self.duplications_ended,
            EventKind::Recovered { .. } => &self.recoveries,
            EventKind::Started { .. } | EventKind::Injected(Injection::ClockJump { .. }) => &self.budget_resets,
            _ => return,
        };
        counter.fetch_add(1, Ordering::Relaxed);
    }

    /// A number that rises with each disaster recovery.
    pub fn recoveries(&self) -> u64 {
        self.recoveries.load(Ordering::Relaxed)
    }

    /// A number that rises whenever a node may have refilled its budgets at once.
    pub fn budget_resets(&self) -> u64 {
        self.budget_resets.load(Ordering::Relaxed)
    }

    /// Whether a node has had no process from before this time until now.
    pub fn is_any_node_down_since(&self, at_us: u64) -> bool {
        self.down_since_us.lock().values().any(|since_us| *since_us < at_us)
    }

    /// Whether the node has known of an open incident at any time since this one.
    pub fn has_had_incident_since(&self, node: usize, at_us: u64) -> bool {
        self.incident_until_us.lock().get(&node).is_some_and(|until_us| *until_us >= at_us)
    }

    /// A mark for [`Self::has_duplicated_since`].
    pub fn duplication(&self) -> u64 {
        self.duplications_ended.load(Ordering::Relaxed)
    }

    /// Whether the network may have duplicated a request since the mark was taken.
    pub fn has_duplicated_since(&self, mark: u64) -> bool {
        self.duplications_begun.load(Ordering::Relaxed) > mark
    }

    /// The history's clock.
    pub fn now_us(&self) -> u64 {
        self.now_us.load(Ordering::Relaxed)
    }

    /// Sets the history's clock, which is constant within a step of the world.
    pub fn set_now_us(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }
}
