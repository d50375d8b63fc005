//! The changes to [`Linking`].
//!
//! **Invariant:** repeating a step changes nothing. An operator's step is recognized by its request id, and an
//! automatic one names the rollout and stage that its proposer saw.

use super::event::{Event, EventKind};
use super::limits::{
    CLOSED_INCIDENTS_KEPT, INCIDENT_TICKETS_PER_SECOND_MAX, INCIDENT_UPDATES_KEPT, OPEN_INCIDENTS_MAX, ROLLOUTS_KEPT,
};
use super::validation::{self, Checked, LinkingError, duration, in_range, require};
use super::{Incident, Linking, Plan, Rollout, RolloutState};
use crate::id::{RegionIndex, RequestId};

/// What an operator can do to a rollout that has started.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RolloutAction {
    Halt,
    Resume,
    RollBack,
}

impl RolloutAction {
    fn event_kind(self) -> EventKind {
        match self {
            Self::Halt => EventKind::Halted,
            Self::Resume => EventKind::Resumed,
            Self::RollBack => EventKind::RolledBack,
        }
    }
}

/// A command of the metadata shard that changes a rollout or an incident.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LinkingStep {
    Start {
        request: RequestId,
        plan: Box<Plan>,
    },
    Change {
        request: RequestId,
        rollout: u64,
        action: RolloutAction,
        note: String,
    },
    /// Automatic: ends `stage`, and completes the rollout after the last one.
    Advance {
        rollout: u64,
        stage: u8,
        note: String,
    },
    /// Automatic: the guardrail halts and rolls back.
    Abort {
        rollout: u64,
        stage: u8,
        note: String,
    },
    OpenIncident {
        request: RequestId,
        region: Option<RegionIndex>,
        message: String,
        tickets_per_second: u32,
    },
    CloseIncident {
        request: RequestId,
        id: u64,
        note: String,
    },
    UpdateIncident {
        request: RequestId,
        id: u64,
        message: String,
    },
}

impl LinkingStep {
    /// The operator's request id; `None` for a step that only the cluster may take.
    pub fn request(&self) -> Option<RequestId> {
        match self {
            Self::Start { request, .. }
            | Self::Change { request, .. }
            | Self::OpenIncident { request, .. }
            | Self::UpdateIncident { request, .. }
            | Self::CloseIncident { request, .. } => Some(*request),
            Self::Advance { .. } | Self::Abort { .. } => None,
        }
    }

    pub fn is_automatic(&self) -> bool {
        self.request().is_none()
    }
}

/// Who applies a step, and when.
#[derive(Clone, Copy, Debug, Default)]
pub struct StepContext<'a> {
    /// `None` for the cluster itself.
    pub operator: Option<&'a str>,
    /// The metadata shard's time.
    pub now_ms: u64,
    pub wall_ms: u64,
}

impl Linking {
    /// The state after applying `step`.
    pub fn after(&self, step: &LinkingStep, context: &StepContext<'_>) -> Result<Self, LinkingError> {
        let mut next = self.clone();
        if let Some(is_same) = self.is_retry(step) {
            return require(is_same, "request_id", "was used for a different request").map(|()| next);
        }
        let event = |kind, note: &str| {
            validation::line("note", note)?;
            let operator = context.operator.map(str::to_owned);
            Ok::<_, LinkingError>(Event {
                kind,
                operator,
                request: step.request(),
                wall_ms: context.wall_ms,
                note: note.to_owned(),
            })
        };
        match step {
            LinkingStep::Start { plan, .. } => next.start(plan, context.now_ms, event(EventKind::Started, "")?),
            LinkingStep::Change { rollout, action, note, .. } => {
                next.change(*rollout, *action, event(action.event_kind(), note)?)
            }
            LinkingStep::Advance { rollout, stage, .. } | LinkingStep::Abort { rollout, stage, .. }
                if self.rollout().is_none_or(|now| (now.version(), now.stage) != (*rollout, *stage)) =>
            {
                Ok(())
            }
            LinkingStep::Advance { note, .. } => next.advance(context.now_ms, event(EventKind::Advanced, note)?),
            LinkingStep::Abort { rollout, note, .. } => {
                next.change(*rollout, RolloutAction::Halt, event(EventKind::Halted, "the guardrail was breached")?)?;
                next.change(*rollout, RolloutAction::RollBack, event(EventKind::RolledBack, note)?)
            }
            LinkingStep::OpenIncident { region, message, tickets_per_second, .. } => {
                next.open_incident(*region, message, *tickets_per_second, event(EventKind::Opened, "")?)
            }
            LinkingStep::UpdateIncident { id, message, .. } => {
                validation::public_message(message)?;
                next.update_incident(*id, event(EventKind::Updated, message)?)
            }
            LinkingStep::CloseIncident { id, note, .. } => next.close_incident(*id, event(EventKind::Closed, note)?),
        }?;
        Ok(next)
    }

    /// `None` if no recorded event has the step's request id. Otherwise whether that event came from the same step.
    fn is_retry(&self, step: &LinkingStep) -> Option<bool> {
        let request = Some(step.request()?);
        for rollout in &self.rollouts {
            let Some(event) = rollout.events.iter().find(|event| event.request == request) else { continue };
            return Some(match step {
                LinkingStep::Start { plan, .. } => {
                    event.kind == EventKind::Started && plan.with_version(rollout.version()) == rollout.plan
                }
                LinkingStep::Change { rollout: version, action, .. } => {
                    (*version, action.event_kind()) == (rollout.version(), event.kind)
                }
                _ => false,
            });
        }
        self.incidents.iter().find_map(|incident| {
            if incident.opened.request == request {
                return Some(
                    matches!(step, LinkingStep::OpenIncident { region, message, tickets_per_second: rate, .. }
                    if (*region, message, *rate) == (incident.region, &incident.message, incident.tickets_per_second)),
                );
            }
            if let Some(update) = incident.updates.iter().find(|update| update.request == request) {
                return Some(matches!(step, LinkingStep::UpdateIncident { id, message, .. }
                    if *id == incident.id && *message == update.note));
            }
            let is_closed_by_it = incident.closed.as_ref().is_some_and(|closed| closed.request == request);
            is_closed_by_it.then_some(matches!(step, LinkingStep::CloseIncident { id, .. } if *id == incident.id))
        })
    }

    fn start(&mut self, plan: &Plan, now_ms: u64, event: Event) -> Checked {
        plan.validate()?;
        if let Some(other) = self.rollout() {
            let version = other.version();
            let state = other.state.name();
            let problem = format!("the rollout of policy {version} is {state}; let it complete or roll it back first");
            return Err(LinkingError::new("plan", problem));
        }
        if let Some(incident) = self.open_incidents().next() {
            let problem = format!("rollouts are paused while incident {} is open; close it first", incident.id);
            return Err(LinkingError::new("plan", problem));
        }
        self.last_policy_version += 1;
        if self.rollouts.len() >= ROLLOUTS_KEPT {
            // The rollout of the active policy stays, so that it can still be rolled back.
            let is_oldest_active = self.rollouts[0].version() == self.active.version;
            self.rollouts.remove(usize::from(is_oldest_active));
        }
        self.rollouts.push(Rollout {
            plan: plan.with_version(self.last_policy_version),
            previous: self.active.clone(),
            state: RolloutState::Running,
            stage: 0,
            stage_started_ms: now_ms,
            events: vec![event],
        });
        Ok(())
    }

    fn change(&mut self, version: u64, action: RolloutAction, event: Event) -> Checked {
        let refuse = |problem: String| Err(LinkingError::new("policy_version", problem));
        let in_progress = self.rollout().map(Rollout::version);
        let Some(rollout) = self.rollouts.iter_mut().find(|rollout| rollout.version() == version) else {
            return refuse(format!("no recent rollout has policy {version}"));
        };
        match (action, rollout.state) {
            (RolloutAction::Halt, RolloutState::Halted)
            | (RolloutAction::Resume, RolloutState::Running)
            | (RolloutAction::RollBack, RolloutState::RolledBack) => return Ok(()),
            (_, RolloutState::Running | RolloutState::Halted) => {}
            (RolloutAction::RollBack, RolloutState::Completed) => {
                let later = in_progress.unwrap_or(self.active.version);
                if later != version {
                    return refuse(format!("policy {later} came after policy {version}; roll it back first"));
                }
                self.active = rollout.previous.clone();
            }
            (_, state) => return refuse(format!("the rollout of policy {version} is already {}", state.name())),
        }
        rollout.record(event);
        Ok(())
    }

    /// Why the rollout in progress may not advance at this time of the metadata shard, whatever was measured.
    pub fn blocker(&self, now_ms: u64) -> Option<String> {
        let rollout = self.rollout()?;
        if rollout.state == RolloutState::Halted {
            return Some("an operator to resume it".to_owned());
        }
        if let Some(incident) = self.open_incidents().next() {
            return Some(format!("incident {} to be closed", incident.id));
        }
        let left_ms = rollout.bake_left_ms(now_ms);
        (left_ms > 0).then(|| format!("{} more of bake time", duration(left_ms.next_multiple_of(1_000))))
    }

    fn advance(&mut self, now_ms: u64, event: Event) -> Checked {
        if let Some(blocker) = self.blocker(now_ms) {
            return Err(LinkingError::new("stage", format!("the rollout is waiting for {blocker}")));
        }
        let Some(rollout) = self.rollouts.last_mut() else { return Ok(()) };
        if usize::from(rollout.stage) + 1 < rollout.plan.stages.len() {
            (rollout.stage, rollout.stage_started_ms) = (rollout.stage + 1, now_ms);
            rollout.record(event);
        } else {
            self.active = rollout.plan.policy.clone();
            rollout.record(Event { kind: EventKind::Completed, ..event });
        }
        Ok(())
    }

    fn open_incident(&mut self, region: Option<RegionIndex>, message: &str, rate: u32, opened: Event) -> Checked {
        validation::public_message(message)?;
        in_range("tickets_per_second", rate, 1..=INCIDENT_TICKETS_PER_SECOND_MAX)?;
        if let Some(other) = self.open_incidents().find(|other| other.region == region) {
            let scope = if region.is_some() { "this region" } else { "the whole cluster" };
            return Err(LinkingError::new("region", format!("incident {} is already open for {scope}", other.id)));
        }
        let has_room = self.open_incidents().count() < OPEN_INCIDENTS_MAX;
        require(has_room, "region", format!("{OPEN_INCIDENTS_MAX} incidents are open; close one first"))?;
        self.last_incident_id += 1;
        let id = self.last_incident_id;
        let message = message.to_owned();
        let updates = Vec::new();
        self.incidents.push(Incident { id, region, message, tickets_per_second: rate, opened, updates, closed: None });
        Ok(())
    }

    fn incident_mut(&mut self, id: u64) -> Result<&mut Incident, LinkingError> {
        let incident = self.incidents.iter_mut().find(|incident| incident.id == id);
        incident.ok_or_else(|| LinkingError::new("id", format!("no recent incident has id {id}")))
    }

    fn update_incident(&mut self, id: u64, event: Event) -> Checked {
        let incident = self.incident_mut(id)?;
        require(incident.is_open(), "id", format!("incident {id} is closed; open a new one to tell users more"))?;
        if incident.updates.len() >= INCIDENT_UPDATES_KEPT {
            incident.updates.remove(0);
        }
        incident.updates.push(event);
        Ok(())
    }

    fn close_incident(&mut self, id: u64, event: Event) -> Checked {
        self.incident_mut(id)?.closed.get_or_insert(event);
        if self.incidents.len() - self.open_incidents().count() > CLOSED_INCIDENTS_KEPT
            && let Some(oldest) = self.incidents.iter().position(|other| !other.is_open() && other.id != id)
        {
            self.incidents.remove(oldest);
        }
        Ok(())
    }
}
