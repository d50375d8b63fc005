//! An operator who rolls out harmless policies, halts and rolls them back, and opens and updates incidents.

use std::sync::Arc;
use std::time::Duration;

use kindred_check::RolloutAction;
use kindred_client::{Error, request_id};
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Actor, LinkOptions, Reply, Route, TestAccount};
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, SliceRandom as _};
use tokio::time::sleep;

use super::{DrillResult, overload, reach};
use crate::workload::clients::Clients;
use crate::workload::run_state::Phase;
use crate::workload::spec::WorkloadSpec;

const COMPLETED: &str = "rollout_completed";
const HALTED: &str = "rollout_halted";
const ROLLED_BACK: &str = "operator_rollback";
const UNLINKED: &str = "unlinked_in_incident";
const THROTTLED: &str = "throttled_in_incident";
pub(super) const MILESTONES: [&str; 5] = [COMPLETED, HALTED, ROLLED_BACK, UNLINKED, THROTTLED];

const RNG_STREAM: u64 = 1_500;
const POLL_INTERVAL: Duration = Duration::from_millis(500);
const BAKE_MS: u64 = 2_000;
/// An incident with a lower rate of tickets per second meets a crowd that exceeds it.
const CROWDED_RATE_MAX: u32 = 8;
/// Shorter than the built-in lifetime, but long enough for the checker of early expiry.
const QR_TICKET_TTL_MS: u64 = 160_000;

#[derive(Clone, Copy, Debug)]
pub(super) enum Task {
    /// Halts a rollout, resumes it and lets it complete.
    CompleteRollout,
    /// Rolls a policy back, before or after it has completed.
    RollBack,
    /// Opens an incident, in half of the cases during a rollout.
    Incident,
}

pub(super) struct Operator<'a> {
    clients: &'a Clients,
    actor: Actor,
    pub(super) rng: StdRng,
}

/// Performs each task once, at random times of the fault phase.
pub(super) async fn run(clients: &Arc<Clients>, spec: &WorkloadSpec) -> DrillResult {
    let mut operator = Operator::new(clients, spec);
    for task in operator.shuffled_tasks() {
        operator.pause(1_000..20_000).await;
        if clients.run_state.phase() != Phase::Faults {
            break;
        }
        operator.perform(task).await?;
    }
    Ok(())
}

impl<'a> Operator<'a> {
    pub(super) fn new(clients: &'a Clients, spec: &WorkloadSpec) -> Self {
        Self { clients, actor: Actor::new("operator"), rng: spec.rng(RNG_STREAM) }
    }

    pub(super) fn shuffled_tasks(&mut self) -> [Task; 3] {
        let mut tasks = [Task::CompleteRollout, Task::RollBack, Task::Incident];
        tasks.shuffle(&mut self.rng);
        tasks
    }

    /// Leaves no rollout in progress and no incident open.
    pub(super) async fn perform(&mut self, task: Task) -> DrillResult {
        match task {
            Task::CompleteRollout => self.complete_rollout().await,
            Task::RollBack => {
                let version = self.start(&harmless_plan()).await?;
                self.pause(0..4 * BAKE_MS).await;
                self.change(version, RolloutAction::RollBack).await.map_err(refused)?;
                reach(self.clients, ROLLED_BACK);
                Ok(())
            }
            Task::Incident => self.handle_incident().await,
        }
    }

    async fn complete_rollout(&mut self) -> DrillResult {
        let version = self.start(&harmless_plan()).await?;
        self.pause(0..BAKE_MS).await;
        // The rollout may have ended before the halt arrives, and the guardrail may end a halted one.
        if self.change(version, RolloutAction::Halt).await.is_ok() {
            reach(self.clients, HALTED);
            self.pause(2 * BAKE_MS..3 * BAKE_MS).await;
            _ = self.change(version, RolloutAction::Resume).await;
        }
        let rollout = self.await_end(version).await;
        let actions: Vec<_> = rollout.events.iter().map(|event| event.action.as_str()).collect();
        if actions.windows(2).any(|pair| matches!(pair, ["halted", "advanced" | "completed"])) {
            return Err(format!("the rollout of policy {version} went on while it was halted: {actions:?}"));
        }
        // Otherwise the guardrail raised a false alarm, which it may do in under 1% of healthy rollouts.
        if rollout.state() == pb::RolloutState::Completed {
            reach(self.clients, COMPLETED);
        }
        Ok(())
    }

    async fn handle_incident(&mut self) -> DrillResult {
        let clients = self.clients;
        let home = self.rng.random_range(0..self.clients.regions.len());
        let account = TestAccount::register(&clients.driver, "in-incident", home).await;
        if let Some(account) = &account {
            account.link(&account.actor("phone"), &LinkOptions::via(home, home)).await;
        }
        let version = match self.rng.random_bool(0.5) {
            true => Some(self.start(&harmless_plan()).await?),
            false => None,
        };
        let region = if self.rng.random_bool(0.5) { clients.regions[home].as_str() } else { "" };
        let rates = if self.rng.random_bool(0.5) { 2..CROWDED_RATE_MAX } else { CROWDED_RATE_MAX..40 };
        let rate = self.rng.random_range(rates);
        let request = request_id(&clients.env);
        let open = async |caller: RecordingClient<'_>| caller.open_incident(region, rate, request).await;
        let id = self.call("an incident to open", open).await.map_err(refused)?;
        self.pause(1_000..2_000).await;
        if let Some(account) = &account {
            self.unlink_in_incident(account).await;
        }
        if rate < CROWDED_RATE_MAX && overload::exceed_incident_rate(clients, home, rate).await? {
            reach(clients, THROTTLED);
        }
        // The first request is sent again, as after a lost reply.
        let first = request_id(&clients.env);
        for request in [first, request_id(&clients.env), first] {
            let update = async |caller: RecordingClient<'_>| caller.update_incident(id, request).await;
            self.call("an update to be posted", update).await.map_err(refused)?;
        }
        self.pause(BAKE_MS..3 * BAKE_MS).await;
        let request = request_id(&clients.env);
        let close = async |caller: RecordingClient<'_>| caller.close_incident(id, request).await;
        self.call("an incident to close", close).await.map_err(refused)?;
        if let Some(version) = version {
            self.await_end(version).await;
        }
        Ok(())
    }

    /// Unlinks a companion through a node that has just refused to unlink all of them.
    async fn unlink_in_incident(&self, account: &TestAccount) {
        let Some(companion) = account.companions().pop() else { return };
        let actor = account.actor("phone");
        let primary = account.primary();
        let request = request_id(&self.clients.env);
        let route = Route { is_pinned: true, gives_up: true, ..Route::write(account.home) };
        let others = self.clients.retry(&actor, route, async |caller| caller.unlink_others(&primary, request).await);
        if matches!(others.await, Reply::Refused(error) if error.reason() == Some(Reason::IncidentFrozen))
            && account.unlink(&actor, &primary, companion.session, route).await.is_some()
        {
            reach(self.clients, UNLINKED);
        }
    }

    pub(super) async fn start(&mut self, plan: &pb::RolloutPlan) -> DrillResult<u64> {
        let request = request_id(&self.clients.env);
        let start = async |caller: RecordingClient<'_>| caller.start_rollout(plan, request).await;
        self.call("a rollout to start", start).await.map_err(refused)
    }

    async fn change(&mut self, version: u64, action: RolloutAction) -> Result<(), Error> {
        let request = request_id(&self.clients.env);
        let change = async |caller: RecordingClient<'_>| caller.change_rollout(version, action, request).await;
        self.call("a rollout to change", change).await.map(drop)
    }

    /// Polls the nodes until one reports that the rollout has completed or was rolled back.
    pub(super) async fn await_end(&mut self, version: u64) -> pb::Rollout {
        let is_ended = |rollout: &pb::Rollout| {
            let policy = rollout.plan.as_ref().and_then(|plan| plan.policy.as_ref());
            policy.is_some_and(|policy| policy.version == version)
                && matches!(rollout.state(), pb::RolloutState::Completed | pb::RolloutState::RolledBack)
        };
        loop {
            let node = self.node();
            if let Ok(reply) = self.clients.client(node).get_linking().await {
                if let Some(rollout) = reply.rollouts.into_iter().find(is_ended) {
                    return rollout;
                }
                let goal = format!("the rollout of policy {version} to end: {:?}", reply.progress);
                self.clients.run_state.set_drill_goal(goal);
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Repeats a request until it has a definite answer.
    async fn call<T>(
        &mut self,
        goal: &str,
        attempt: impl AsyncFn(RecordingClient<'_>) -> Result<T, Error>,
    ) -> Result<T, Error> {
        self.clients.run_state.set_drill_goal(goal.to_owned());
        loop {
            let route = Route::write(self.node());
            match self.clients.retry(&self.actor, route, &attempt).await {
                Reply::Ok(value) => return Ok(value),
                Reply::Refused(error) => return Err(error),
                Reply::Unknown => {}
            }
        }
    }

    pub(super) async fn pause(&mut self, ms: std::ops::Range<u64>) {
        sleep(Duration::from_millis(self.rng.random_range(ms))).await;
    }

    fn node(&mut self) -> usize {
        self.clients.run_state.members().choose(&mut self.rng).copied().unwrap_or(0)
    }
}

fn refused(error: Error) -> String {
    format!("a valid request of the operator was refused: {error}")
}

/// A policy that none of the workload's devices violates, for all pairings.
fn harmless_plan() -> pb::RolloutPlan {
    let policy = pb::LinkingPolicy {
        qr_ticket_ttl_ms: QR_TICKET_TTL_MS,
        min_app_versions: [("web".to_owned(), "0.0.1".to_owned())].into(),
        ..pb::LinkingPolicy::default()
    };
    let stages = [30, 70].map(|percent| pb::RolloutStage { percent, bake_ms: BAKE_MS, ..pb::RolloutStage::default() });
    pb::RolloutPlan { policy: Some(policy), stages: stages.into(), expected_reasons: Vec::new() }
}
