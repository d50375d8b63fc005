//! The state that the world and the clients share during a run.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

use kindred_check::{CheckerCounts, Note, Recorder};
use kindred_core::id::AccountId;
use parking_lot::Mutex;
use tokio::sync::{oneshot, watch};

use super::backup_location::BackupLocation;
use super::disturbances::Disturbances;
use super::events::Events;
use super::plan::ClientFault;
use crate::faults::{Fault, FaultCounts, Injection};
use crate::summary::Violation;
use crate::workload::checks::backups::RestoredBackup;
use crate::workload::checks::replies::Expectation;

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
    /// The drill that comes last runs.
    Disaster,
    Done,
}

/// Whether the nodes follow the rules of the current cluster version.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rollout {
    /// A member runs the last release, so none does.
    Mixed,
    /// Some nodes may do so and others not yet.
    Pending,
    /// Every member has recorded the current version.
    Finalized,
}

pub struct RunState {
    phase: watch::Sender<Phase>,
    rollout: Mutex<Rollout>,
    now_us: Arc<AtomicU64>,
    pub recorder: Arc<Recorder>,
    /// The calls about accounts that only the reference model can judge.
    pub side_recorder: Arc<Recorder>,
    pub events: Events,
    pub location: BackupLocation,
    violations: Mutex<Vec<Violation>>,
    faults: Mutex<FaultCounts>,
    client_faults: Mutex<Vec<(usize, ClientFault)>>,
    commands: Mutex<CommandQueue>,
    restored_backups: Mutex<Vec<RestoredBackup>>,
    expectations: Mutex<Vec<Expectation>>,
    checker_counts: Mutex<CheckerCounts>,
    pub disturbances: Disturbances,
    /// The ids that the latest disaster recovery reported to have no account.
    pub missing_accounts: Mutex<Vec<AccountId>>,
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
    /// Destroys all nodes, and restores the cluster onto the given one from the backup location.
    Restore(usize),
    /// Changes nothing. Succeeds if every replica is where the placement rules want it.
    CheckPlacement,
}

impl RunState {
    /// Keeps the history in memory and, if `history` is set, also writes it to that file.
    pub fn new(history: Option<&Path>, node_names: &[String]) -> Result<Arc<Self>, kindred_check::Error> {
        let now_us = Arc::new(AtomicU64::new(0));
        let clock = now_us.clone();
        let read = move || clock.load(Ordering::Relaxed);
        let side_recorder = Arc::new(Recorder::in_memory(read.clone()));
        let recorder = match history {
            Some(path) => Recorder::to_file(path, read)?,
            None => Recorder::in_memory(read),
        };
        Ok(Arc::new(Self {
            phase: watch::Sender::new(Phase::Faults),
            rollout: Mutex::new(Rollout::Pending),
            now_us,
            recorder: Arc::new(recorder),
            side_recorder,
            events: Events::default(),
            location: BackupLocation::default(),
            violations: Mutex::default(),
            faults: Mutex::default(),
            client_faults: Mutex::default(),
            commands: Mutex::default(),
            restored_backups: Mutex::default(),
            expectations: Mutex::default(),
            checker_counts: Mutex::default(),
            disturbances: Disturbances::default(),
            missing_accounts: Mutex::default(),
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

    /// The history's clock.
    pub fn now_us(&self) -> u64 {
        self.now_us.load(Ordering::Relaxed)
    }

    /// Sets the history's clock, which is constant within a step of the world.
    pub fn set_now_us(&self, now_us: u64) {
        self.now_us.store(now_us, Ordering::Relaxed);
    }
}
