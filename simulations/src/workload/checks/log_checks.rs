//! Checks the session-set invariants on every applied entry, Raft's log invariants periodically, and the replicas'
//! stored state at the end of a run.

use std::time::Duration;

use kindred_check::log::handoff_progress::ProgressCheck;
use kindred_check::log::{LogCheck, ReplicaState};
use kindred_check::raft;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;

use crate::summary::Violation;
use crate::workload::run_state::RunState;
use crate::workload::runner::StepObserver;
use crate::world::{World, final_state};

/// How often Raft logs are compared, in simulated time.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);

pub struct LogObserver {
    check: LogCheck,
    handoffs: ProgressCheck,
    /// Time of the next log comparison. `None` after a mismatch, which would otherwise be reported repeatedly.
    next_comparison: Option<Duration>,
    /// The most sessions that an account may have. No workload changes the limit. `None` after the first violation.
    sessions_max: Option<usize>,
}

impl LogObserver {
    /// Makes `world` record the entries that it applies from now on.
    pub fn new(world: &mut World) -> Self {
        world.record_applied();
        let sessions_max = Some(1 + COMPANION_LIMIT_DEFAULT as usize);
        Self {
            check: LogCheck::new(),
            handoffs: ProgressCheck::default(),
            next_comparison: Some(Duration::ZERO),
            sessions_max,
        }
    }

    /// Compares the replicas' final state and records the stored tickets in the history.
    pub fn finish(mut self, world: &mut World, run_state: &RunState) {
        self.after_step(world, run_state);
        if self.next_comparison.is_some() {
            self.compare(world, run_state);
        }
        if let Some(violation) = world.check_directory() {
            run_state.report_violation(violation);
        }
        for note in world.tickets() {
            run_state.recorder.note("world", note);
        }
        let replicas: Vec<_> = {
            let states = world.replica_states();
            let intact = states.iter().filter(|state| !world.is_corrupt(state.node, state.shard));
            intact.map(|state| to_replica_state(world, state)).collect()
        };
        for found in self.check.finish(&replicas) {
            run_state.report_violation(to_violation(&found));
        }
    }

    fn compare(&mut self, world: &World, run_state: &RunState) {
        let logs = world.logs().into_iter();
        let found: Vec<_> =
            logs.flat_map(|logs| raft::check(logs.shard, logs.voters.as_deref(), &logs.replicas)).collect();
        self.next_comparison = found.is_empty().then(|| world.elapsed() + COMPARE_INTERVAL);
        found.iter().for_each(|found| run_state.report_violation(to_violation(found)));
    }
}

impl StepObserver for LogObserver {
    fn after_step(&mut self, world: &mut World, run_state: &RunState) {
        for entry in world.take_applied() {
            // `LogCheck::finish` returns all violations at the end.
            let _ = self.check.applied(&entry);
            if self.sessions_max.take_if(|max| entry.sessions.len() > *max).is_some() {
                let text = format!("account {} has {} sessions", entry.account, entry.sessions.len());
                run_state.report_violation(Violation::new("companion_limit", text));
            }
        }
        for found in world.take_handoff_writes().into_iter().flat_map(|writes| self.handoffs.applied(writes)) {
            run_state.report_violation(Violation {
                session: Some(found.subject),
                ..Violation::new(&found.checker, found.text)
            });
        }
        if self.next_comparison.is_some_and(|at| at <= world.elapsed()) {
            self.compare(world, run_state);
        }
    }

    fn before_recovery(&mut self) {
        self.check.recovered();
        self.handoffs.recovered();
    }
}

fn to_replica_state(world: &World, state: &final_state::ReplicaState) -> ReplicaState {
    ReplicaState {
        node: world.setup().name(state.node),
        replica: state.replica,
        shard: state.shard.0,
        log_index: state.log_index,
        digest: state.digest.to_string(),
        accounts: world.account_digests(state),
    }
}

fn to_violation(found: &kindred_check::Violation) -> Violation {
    let subject = Some(found.subject.clone()).filter(|subject| !subject.is_empty());
    Violation { account: subject, ..Violation::new(&found.checker, found.text.clone()) }
}
