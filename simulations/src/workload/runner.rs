//! Steps the world through a run: injects the planned faults, heals, and waits for the replicas to converge.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_check::checkers::handoff::outages::{QUORUM_LOST, QUORUM_POSSIBLE};
use kindred_check::checkers::pairing::settlement::SETTLED_WITHIN_US;
use kindred_check::{Note, TicketState};
use kindred_core::id::ShardId;

use super::backup_location::BackupLocation;
use super::checks::backups::Backup;
use super::drills::Drill;
use super::plan::Event;
use super::run_state::{Phase, Rollout, RunState, WorldCommand};
use super::spec::WorkloadSpec;
use crate::faults::Fault;
use crate::summary::Violation;
use crate::world::{EventKind, World};
use crate::{SimError, trace};

pub const MISPLACED: &str = "misplaced";
/// Simulated time after healing in which clients must resolve their pending requests.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(240);
/// Simulated time after clients stop writing in which the replicas of each shard must become equal.
const CONVERGENCE_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the assignments must stay the same before the replicas count as converged.
const ASSIGNMENTS_STABLE_FOR: Duration = Duration::from_secs(5);
/// How long a run with assignments lasts after convergence. The final checks alone end before a slow oscillation shows.
const ASSIGNMENTS_WATCHED_FOR: Duration = Duration::from_secs(10);
/// Simulated time after the replicas converge in which the final checks must finish.
const FINAL_CHECKS_TIMEOUT: Duration = Duration::from_secs(600);
/// How often replicas are compared while they converge.
const COMPARE_INTERVAL: Duration = Duration::from_millis(100);
/// How often stored tickets are read while some are approved.
const SETTLE_INTERVAL: Duration = Duration::from_secs(1);

pub trait StepObserver {
    fn after_step(&mut self, world: &mut World, run_state: &RunState);
    /// Whether the shards still have work that the observer waits for.
    fn is_waiting(&self, world: &World) -> bool;
}

pub struct Runner<'a> {
    pub world: &'a mut World,
    pub run_state: &'a RunState,
    pub observer: &'a mut dyn StepObserver,
}

impl Runner<'_> {
    /// Runs all phases. An error means that the simulation itself failed; violations are reported to the [`RunState`].
    pub fn run(&mut self, spec: &WorkloadSpec) -> Result<(), SimError> {
        self.run_state.recorder.note("world", Note::Limits { account_per_minute: spec.admission.account_per_minute });
        let mut plan = spec.plan.iter().peekable();
        let fault_phase = Duration::from_millis(spec.fault_phase_ms);
        let is_scripted = !spec.script.is_empty();
        while self.world.elapsed() < fault_phase && !(is_scripted && self.run_state.is_script_done()) {
            while let Some(planned) = plan.next_if(|next| Duration::from_millis(next.at_ms) <= self.world.elapsed()) {
                let mut event = planned.event.clone();
                if let (Event::World(injection), false) = (&mut event, spec.topology_events.is_empty()) {
                    injection.retarget(&self.world.members());
                }
                self.inject(planned.index, &event);
            }
            self.step()?;
        }
        self.world.heal()?;
        self.run_state.advance_to(Phase::Heal);
        self.run_until(Phase::Quiet, RESOLVE_TIMEOUT)?;
        self.converge()?;
        let converged_at = self.world.elapsed();
        self.run_state.advance_to(Phase::Serve);
        let recovery_time: Duration = spec.drills.iter().map(|drill| drill.recovery_time()).sum();
        self.run_until(Phase::Checked, FINAL_CHECKS_TIMEOUT + recovery_time)?;
        while self.world.assignments_age().is_some() && self.world.elapsed() < converged_at + ASSIGNMENTS_WATCHED_FOR {
            self.step()?;
        }
        if spec.drills.iter().copied().any(Drill::is_last) {
            self.settle()?;
            self.world.allow_assignment_changes();
            self.run_state.advance_to(Phase::Disaster);
            self.run_until(Phase::Done, FINAL_CHECKS_TIMEOUT)?;
            self.converge()?;
        }
        self.settle()
    }

    /// Injects one fault. Returns false if it is refused, for example because the node is already down or the network
    /// does not support it.
    fn inject(&mut self, index: usize, event: &Event) -> bool {
        match event {
            // The handoff workload follows the plan itself.
            Event::Clients(client_fault) if client_fault.fault.is_handoff_fault() => {}
            Event::Clients(fault) => self.run_state.queue_client_fault(index, *fault),
            Event::World(injection) => match self.world.inject(injection) {
                Ok(()) => trace::line(format_args!("#{index}: {injection:?}")),
                Err(error) => {
                    trace::line(format_args!("#{index}: {error}"));
                    return false;
                }
            },
        }
        true
    }

    /// Executes a command and returns whether it was possible. In a phase without faults, nodes can only be added or
    /// removed.
    fn execute(&mut self, command: WorldCommand) -> Result<bool, SimError> {
        match command {
            WorldCommand::AddNode(node) => self.world.add_node(node)?,
            WorldCommand::RemoveNode(node) => self.world.remove_node(node)?,
            WorldCommand::CheckPlacement => {
                let problem = self.world.placement_problem();
                problem.iter().for_each(|problem| trace::line(format_args!("waiting for placement: {problem}")));
                return Ok(problem.is_none());
            }
            _ if !matches!(self.run_state.phase(), Phase::Faults | Phase::Disaster) => return Ok(false),
            WorldCommand::Inject(injection) => return Ok(self.inject(usize::MAX, &Event::World(injection))),
            WorldCommand::Heal => self.world.heal()?,
            WorldCommand::Recover(node) if self.world.would_recover_from_corruption(node) => return Ok(false),
            WorldCommand::Recover(node) => *self.run_state.missing_accounts.lock() = self.world.recover(node)?,
            WorldCommand::Restore(node) => {
                let location = &self.run_state.location;
                let Some(Backup::Streamed(backup)) = location.newest() else { return Err("no backup exists".into()) };
                self.world.restore(node, &backup, |timeline| location.log(timeline), BackupLocation::archive())?;
            }
            WorldCommand::RecoverUpToDate => {
                let Some(node) = self.world.up_to_date_node() else { return Ok(false) };
                return self.execute(WorldCommand::Recover(node));
            }
        }
        self.run_state.set_members(self.world.members());
        Ok(true)
    }

    /// Steps the world once and records its events in the history.
    fn step(&mut self) -> Result<(), SimError> {
        for (command, done) in self.run_state.take_commands() {
            _ = done.send(self.execute(command)?);
        }
        self.world.step()?;
        self.run_state.set_now_us(u64::try_from(self.world.elapsed().as_micros()).unwrap_or(u64::MAX));
        self.run_state.set_rollout(self.rollout());
        for event in self.world.take_events() {
            self.run_state.disturbances.observe(&event.kind, self.run_state.now_us());
            if let EventKind::Leader { node, .. } = event.kind {
                self.world.fire_aimed_fault(Fault::AimedAtElection, node);
            }
            let setup = self.world.setup();
            if let EventKind::SecondCluster { node, cluster } = &event.kind {
                let text = format!("{} belongs to a second cluster, {cluster}", setup.name(*node));
                self.run_state.report_violation(Violation::new("one_cluster", text));
            }
            if let Some(note) = event.kind.to_note(|node| setup.name(node)) {
                self.run_state.recorder.note("world", note);
            }
        }
        if let Some(is_lost) = self.world.take_quorum_change() {
            self.run_state.record_step("world", if is_lost { QUORUM_LOST } else { QUORUM_POSSIBLE }, Duration::ZERO);
        }
        self.observer.after_step(self.world, self.run_state);
        Ok(())
    }

    fn rollout(&self) -> Rollout {
        if self.world.is_held_at_previous_version() {
            Rollout::Mixed
        } else if self.world.is_at_latest_version() {
            Rollout::Finalized
        } else {
            Rollout::Pending
        }
    }

    fn run_until(&mut self, phase: Phase, timeout: Duration) -> Result<(), SimError> {
        let deadline = self.world.elapsed() + timeout;
        while self.run_state.phase() < phase {
            if self.world.elapsed() > deadline {
                return Err(format!("phase {phase:?} was not reached within {} simulated s", timeout.as_secs()).into());
            }
            self.step()?;
        }
        Ok(())
    }

    /// Waits until every node is ready and has exactly its shards, and all replicas of each shard are equal.
    fn converge(&mut self) -> Result<(), SimError> {
        let began = self.world.elapsed();
        let mut next = began;
        loop {
            if self.world.elapsed() >= next {
                next = self.world.elapsed() + COMPARE_INTERVAL;
                if self.unready().is_none() && self.misplaced().is_none() && self.are_replicas_equal() {
                    self.world.expect_stable_assignments();
                    break;
                }
            }
            if self.world.elapsed() > began + CONVERGENCE_TIMEOUT {
                let (rule, problem) = match (self.unready(), self.misplaced()) {
                    (None, Some(problem)) => (MISPLACED, problem),
                    (problem, _) => ("convergence", problem.unwrap_or_else(|| "replicas still differ".into())),
                };
                let text = format!("{problem} {} s after healing", CONVERGENCE_TIMEOUT.as_secs());
                self.run_state.report_violation(Violation::new(rule, text));
                break;
            }
            self.step()?;
        }
        self.run_state.judges(MISPLACED, false);
        self.run_state.record_step("world", "converged", self.world.elapsed() - began);
        Ok(())
    }

    /// Waits until no replica stores an approved ticket or an effect, or for so long that it counts as stuck.
    fn settle(&mut self) -> Result<(), SimError> {
        let deadline = self.world.elapsed() + Duration::from_micros(SETTLED_WITHIN_US);
        let has_approved = |note: &Note| match note {
            Note::Tickets { tickets, .. } => tickets.iter().any(|ticket| ticket.state == TicketState::Approved),
            _ => false,
        };
        while self.world.elapsed() <= deadline
            && (self.observer.is_waiting(self.world) || self.world.tickets().iter().any(has_approved))
        {
            let next = self.world.elapsed() + SETTLE_INTERVAL;
            while self.world.elapsed() < next {
                self.step()?;
            }
        }
        Ok(())
    }

    /// Describes the first node that is not ready.
    fn unready(&self) -> Option<String> {
        let node = self.world.members().into_iter().find(|node| !self.world.is_ready(*node))?;
        let reason = self.world.replicas(node).map(|replicas| replicas.unready_reasons().join(", "));
        let reason = reason.unwrap_or_else(|| "process is not running".into());
        Some(format!("{} is still not ready ({reason})", self.world.setup().name(node)))
    }

    fn misplaced(&self) -> Option<String> {
        let is_changing = self.world.assignments_age().is_some_and(|age| age < ASSIGNMENTS_STABLE_FOR);
        self.world.placement_problem().or_else(|| is_changing.then(|| "the assignments still change".into()))
    }

    /// Whether each shard is on all its nodes and all its replicas are equal. Skips replicas with undetected
    /// corruption, which differ from their peers until they read the corrupt record.
    fn are_replicas_equal(&self) -> bool {
        let mut shards = BTreeMap::<_, Vec<_>>::new();
        for replica in self.world.replica_states() {
            let digest = Some(replica.digest).filter(|_| !self.world.is_corrupt(replica.node, replica.shard));
            shards.entry(replica.shard).or_default().push(digest);
        }
        let all_equal = |(shard, all): (&ShardId, &Vec<Option<_>>)| {
            let mut intact = all.iter().flatten();
            let first = intact.next();
            all.len() == self.world.assigned_nodes(*shard).len() && intact.all(|digest| Some(digest) == first)
        };
        !shards.is_empty() && shards.iter().all(all_equal)
    }
}
