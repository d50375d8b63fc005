//! Runs the checks that follow the replicas' logs: the reference model after every step, Raft's log invariants
//! periodically, and the replicas' stored state at the end of a run.

use std::time::Duration;

use kindred_check::checkers::pairing::held_tickets::{IN_LOG, IN_MEMORY};
use kindred_check::raft;

use super::model::ModelCheck;
use crate::summary::Violation;
use crate::workload::operations::{joins, succession};
use crate::workload::run_state::RunState;
use crate::workload::runner::StepObserver;
use crate::world::World;

/// How often Raft logs are compared, in simulated time.
const COMPARE_INTERVAL: Duration = Duration::from_secs(5);
/// How many entries a replica may lag at the end. Some lag is normal, because a tick may be in flight.
const LAG_MAX: u64 = 64;

/// The name under which the comparisons of a shard's Raft logs are counted.
pub const RAFT_LOGS: &str = "raft_logs";

pub struct LogObserver {
    model: ModelCheck,
    /// After a violation, the model and the cluster have different states, and every later comparison would fail.
    has_diverged: bool,
    holds_tickets: bool,
    /// The history's time during the current step.
    step_us: u64,
    /// Time of the next log comparison. `None` after a mismatch, which would otherwise be reported repeatedly.
    next_comparison: Option<Duration>,
}

impl LogObserver {
    /// Makes `world` record the entries that it applies from now on.
    pub fn new(world: &mut World) -> Self {
        world.record_applied();
        Self {
            model: ModelCheck::default(),
            has_diverged: false,
            holds_tickets: false,
            step_us: 0,
            next_comparison: Some(Duration::ZERO),
        }
    }

    /// Checks the replies and events, and the final state of a run that has reached its end.
    pub fn finish(mut self, world: &mut World, run_state: &RunState, is_complete: bool) -> ModelCheck {
        self.after_step(world, run_state);
        if self.next_comparison.is_some() {
            self.compare(world, run_state);
        }
        if is_complete {
            self.check_final_state(world, run_state);
        }
        for prefix in [succession::PREFIX, joins::PREFIX] {
            self.model.sign_outs(prefix).into_iter().for_each(|note| run_state.recorder.note("world", note));
        }
        if !self.has_diverged {
            let main = run_state.recorder.events();
            let side = run_state.side_recorder.events();
            let replies = self.model.check_replies(world, [&main, &side], &run_state.take_expectations());
            replies.into_iter().for_each(|it| run_state.report_violation(it));
            run_state.events.check(run_state);
        }
        self.model
    }

    /// Also records the stored tickets in the history.
    fn check_final_state(&mut self, world: &mut World, run_state: &RunState) {
        world.check_directory();
        for note in world.tickets() {
            run_state.recorder.note("world", note);
        }
        let mut replicas = world.replica_states();
        replicas.retain(|replica| !world.is_corrupt(replica.node, replica.shard));
        for replica in &replicas {
            let node = replica.node;
            let shard = replica.shard;
            let last = replicas.iter().filter(|other| other.shard == shard).map(|other| other.log_index).max();
            if let Some(last) = last.filter(|last| replica.log_index + LAG_MAX < *last) {
                let name = world.setup().name(node);
                let index = replica.log_index;
                let text = format!("{name} is at index {index} of shard {shard}, but another replica is at {last}");
                run_state.report_violation(Violation::new("not_converged", text));
            }
            if let Some((log_index, records)) = world.records(replica) {
                self.check(run_state, |model| model.check_state(world, node, shard, log_index, &records));
            }
        }
        if !self.has_diverged {
            let duties = [self.model.check_timeouts().err(), self.model.check_outboxes(world).err()];
            duties.into_iter().flatten().for_each(|it| run_state.report_violation(it));
        }
    }

    fn check(&mut self, run_state: &RunState, check: impl FnOnce(&mut ModelCheck) -> Result<(), Violation>) {
        if !self.has_diverged
            && let Err(violation) = check(&mut self.model)
        {
            self.has_diverged = true;
            run_state.report_violation(violation);
        }
    }

    fn compare(&mut self, world: &World, run_state: &RunState) {
        let logs = world.logs().into_iter().inspect(|_| _ = run_state.judges(RAFT_LOGS, false));
        let found: Vec<_> =
            logs.flat_map(|logs| raft::check(logs.shard, logs.voters.as_deref(), &logs.replicas)).collect();
        self.next_comparison = found.is_empty().then(|| world.elapsed() + COMPARE_INTERVAL);
        found.into_iter().for_each(|found| run_state.report_violation(Violation::new(&found.checker, found.text)));
    }
}

impl StepObserver for LogObserver {
    fn is_waiting(&self, world: &World) -> bool {
        !self.has_diverged && self.model.check_outboxes(world).is_err()
    }

    fn after_step(&mut self, world: &mut World, run_state: &RunState) {
        let at_us = std::mem::replace(&mut self.step_us, run_state.now_us());
        if self.holds_tickets != world.holds_tickets() {
            self.holds_tickets = !self.holds_tickets;
            run_state.record_step("world", if self.holds_tickets { IN_MEMORY } else { IN_LOG }, Duration::ZERO);
        }
        for applied in world.take_applied() {
            self.check(run_state, |model| model.observe(world, run_state, applied, at_us));
        }
        for backup in run_state.take_restored_backups() {
            self.check(run_state, |model| model.check_backup(&backup));
        }
        if self.next_comparison.is_some_and(|at| at <= world.elapsed()) {
            self.compare(world, run_state);
        }
    }
}
