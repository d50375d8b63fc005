//! Linking policies, their rollouts, and incidents.

use kindred_core::linking::terms::StepUp;
use kindred_core::linking::{
    Event, EventKind, Incident, Linking, LinkingPolicy, LinkingStep, Plan, Rollout, RolloutAction, RolloutState, Stage,
};

use crate::codec::Malformed;
use crate::codec::convert::{
    decode_all, decode_required, encode_all, enum_codec, id, optional_id, raw, region, required, struct_codec,
};
use crate::proto::storage::v1 as pb;

struct_codec! {
    Linking = pb::Linking {
        active: required("active linking policy"), rollouts: repeated, incidents: repeated, last_policy_version,
        last_incident_id
    }
}

struct_codec! {
    Plan = pb::RolloutPlan { policy: required("policy of a rollout"), stages: repeated, expected_reasons }
}

impl From<&LinkingPolicy> for pb::LinkingPolicy {
    fn from(policy: &LinkingPolicy) -> Self {
        Self {
            version: policy.version,
            qr_ticket_ttl_ms: policy.qr_ticket_ttl_ms,
            code_ticket_ttl_ms: policy.code_ticket_ttl_ms,
            allows_qr: policy.allows_qr,
            allows_code: policy.allows_code,
            min_app_versions: policy.min_app_versions.clone(),
            step_up: step_up_to_proto(policy.step_up).into(),
            companions_max: policy.companions_max,
            code_tries_max: policy.code_tries_max.into(),
        }
    }
}

impl TryFrom<pb::LinkingPolicy> for LinkingPolicy {
    type Error = Malformed;
    fn try_from(policy: pb::LinkingPolicy) -> Result<Self, Malformed> {
        Ok(Self {
            version: policy.version,
            qr_ticket_ttl_ms: policy.qr_ticket_ttl_ms,
            code_ticket_ttl_ms: policy.code_ticket_ttl_ms,
            allows_qr: policy.allows_qr,
            allows_code: policy.allows_code,
            min_app_versions: policy.min_app_versions,
            step_up: step_up_from_proto(policy.step_up)?,
            companions_max: policy.companions_max,
            code_tries_max: u8::try_from(policy.code_tries_max).map_err(|_| Malformed("code tries of a policy"))?,
        })
    }
}

impl From<&Stage> for pb::RolloutStage {
    fn from(stage: &Stage) -> Self {
        Self {
            regions: stage.regions.iter().map(|region| region.0.into()).collect(),
            platforms: stage.platforms.clone(),
            min_app_version: stage.min_app_version.clone(),
            max_app_version: stage.max_app_version.clone(),
            percent: stage.percent,
            bake_ms: stage.bake_ms,
            min_attempts: stage.min_attempts,
        }
    }
}

impl TryFrom<pb::RolloutStage> for Stage {
    type Error = Malformed;
    fn try_from(stage: pb::RolloutStage) -> Result<Self, Malformed> {
        Ok(Self {
            regions: stage.regions.into_iter().map(region).collect::<Result<_, _>>()?,
            platforms: stage.platforms,
            min_app_version: stage.min_app_version,
            max_app_version: stage.max_app_version,
            percent: stage.percent,
            bake_ms: stage.bake_ms,
            min_attempts: stage.min_attempts,
        })
    }
}

impl From<&Rollout> for pb::Rollout {
    fn from(rollout: &Rollout) -> Self {
        Self {
            plan: Some((&rollout.plan).into()),
            previous: Some((&rollout.previous).into()),
            state: state_to_proto(rollout.state).into(),
            stage: rollout.stage.into(),
            stage_started_ms: rollout.stage_started_ms,
            events: encode_all(&rollout.events),
        }
    }
}

impl TryFrom<pb::Rollout> for Rollout {
    type Error = Malformed;
    fn try_from(rollout: pb::Rollout) -> Result<Self, Malformed> {
        Ok(Self {
            plan: decode_required(rollout.plan, "plan of a rollout")?,
            previous: decode_required(rollout.previous, "previous policy of a rollout")?,
            state: state_from_proto(rollout.state)?,
            stage: stage_index(rollout.stage)?,
            stage_started_ms: rollout.stage_started_ms,
            events: decode_all(rollout.events)?,
        })
    }
}

impl From<&Event> for pb::LinkingEvent {
    fn from(event: &Event) -> Self {
        Self {
            kind: kind_to_proto(event.kind).into(),
            operator: event.operator.clone(),
            request: event.request.as_ref().map(raw),
            wall_ms: event.wall_ms,
            note: event.note.clone(),
        }
    }
}

impl TryFrom<pb::LinkingEvent> for Event {
    type Error = Malformed;
    fn try_from(event: pb::LinkingEvent) -> Result<Self, Malformed> {
        Ok(Self {
            kind: kind_from_proto(event.kind)?,
            operator: event.operator,
            request: optional_id(event.request.as_ref())?,
            wall_ms: event.wall_ms,
            note: event.note,
        })
    }
}

impl From<&Incident> for pb::Incident {
    fn from(incident: &Incident) -> Self {
        Self {
            id: incident.id,
            region: incident.region.map(|region| region.0.into()),
            message: incident.message.clone(),
            tickets_per_second: incident.tickets_per_second,
            opened: Some((&incident.opened).into()),
            closed: incident.closed.as_ref().map(Into::into),
        }
    }
}

impl TryFrom<pb::Incident> for Incident {
    type Error = Malformed;
    fn try_from(incident: pb::Incident) -> Result<Self, Malformed> {
        Ok(Self {
            id: incident.id,
            region: incident.region.map(region).transpose()?,
            message: incident.message,
            tickets_per_second: incident.tickets_per_second,
            opened: decode_required(incident.opened, "opening of an incident")?,
            closed: incident.closed.map(Event::try_from).transpose()?,
        })
    }
}

impl From<&LinkingStep> for pb::LinkingStep {
    fn from(step: &LinkingStep) -> Self {
        use pb::linking_step::Step;
        let step = match step.clone() {
            LinkingStep::Start { request, plan } => {
                Step::Start(pb::StartRollout { request: raw(&request), plan: Some(plan.as_ref().into()) })
            }
            LinkingStep::Change { request, rollout, action, note } => {
                let action = action_to_proto(action).into();
                Step::Change(pb::ChangeRollout { request: raw(&request), rollout, action, note })
            }
            LinkingStep::Advance { rollout, stage, note } => {
                Step::Advance(pb::EndStage { rollout, stage: stage.into(), note })
            }
            LinkingStep::Abort { rollout, stage, note } => {
                Step::Abort(pb::EndStage { rollout, stage: stage.into(), note })
            }
            LinkingStep::OpenIncident { request, region, message, tickets_per_second } => {
                let region = region.map(|region| region.0.into());
                Step::OpenIncident(pb::OpenIncident { request: raw(&request), region, message, tickets_per_second })
            }
            LinkingStep::CloseIncident { request, id, note } => {
                Step::CloseIncident(pb::CloseIncident { request: raw(&request), id, note })
            }
        };
        Self { step: Some(step) }
    }
}

impl TryFrom<pb::LinkingStep> for LinkingStep {
    type Error = Malformed;
    fn try_from(step: pb::LinkingStep) -> Result<Self, Malformed> {
        use pb::linking_step::Step;
        Ok(match required(step.step, "variant of a linking step")? {
            Step::Start(start) => Self::Start {
                request: id(&start.request)?,
                plan: Box::new(decode_required(start.plan, "plan of a rollout")?),
            },
            Step::Change(change) => Self::Change {
                request: id(&change.request)?,
                rollout: change.rollout,
                action: action_from_proto(change.action)?,
                note: change.note,
            },
            Step::Advance(end) => {
                Self::Advance { rollout: end.rollout, stage: stage_index(end.stage)?, note: end.note }
            }
            Step::Abort(end) => Self::Abort { rollout: end.rollout, stage: stage_index(end.stage)?, note: end.note },
            Step::OpenIncident(open) => Self::OpenIncident {
                request: id(&open.request)?,
                region: open.region.map(region).transpose()?,
                message: open.message,
                tickets_per_second: open.tickets_per_second,
            },
            Step::CloseIncident(close) => {
                Self::CloseIncident { request: id(&close.request)?, id: close.id, note: close.note }
            }
        })
    }
}

fn stage_index(stage: u32) -> Result<u8, Malformed> {
    u8::try_from(stage).map_err(|_| Malformed("stage of a rollout"))
}

enum_codec! {
    step_up_to_proto, step_up_from_proto, "step-up rule of a policy",
    StepUp = PolicyStepUp { Never, DifferentContext, Always }
}

enum_codec! {
    state_to_proto, state_from_proto, "state of a rollout",
    RolloutState = RolloutState { Running, Halted, Completed, RolledBack }
}

enum_codec! {
    action_to_proto, action_from_proto, "action on a rollout",
    RolloutAction = RolloutAction { Halt, Resume, RollBack }
}

enum_codec! {
    kind_to_proto, kind_from_proto, "kind of a linking event",
    EventKind = LinkingEventKind { Started, Advanced, Halted, Resumed, Completed, RolledBack, Opened, Closed }
}
