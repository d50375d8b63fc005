//! Converts between the Linking service's messages and the domain types.

use kindred_core::cluster::shard_map::ShardMap;
use kindred_core::limits::CODE_TRIES_MAX;
use kindred_core::linking::{
    Event, Incident, LinkingError, LinkingPolicy, Plan, Rollout, RolloutAction, RolloutState, Stage,
};
use kindred_core::model::StepUp;
use kindred_wire::expected::one_of;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{FIELD, Failure, WHY};

use crate::request::reply::invalid;
use crate::routing::ShardRouter;

/// Characters of an unknown name that an error repeats.
const NAME_CHARS_MAX: usize = 64;

pub(super) fn refusal(error: LinkingError) -> Failure {
    Failure::new(Reason::InvalidRequest).with(WHY, &error).with(FIELD, error.field).expecting(error.problem)
}

fn unknown(field: &str, name: &str, valid: &str) -> LinkingError {
    let name: String = name.chars().take(NAME_CHARS_MAX).collect();
    LinkingError::new(field, format!("{name:?} is unknown; expected {valid}"))
}

pub(super) fn decode_action(action: i32) -> Result<RolloutAction, Failure> {
    match pb::RolloutAction::try_from(action) {
        Ok(pb::RolloutAction::Halt) => Ok(RolloutAction::Halt),
        Ok(pb::RolloutAction::Resume) => Ok(RolloutAction::Resume),
        Ok(pb::RolloutAction::RollBack) => Ok(RolloutAction::RollBack),
        Ok(pb::RolloutAction::Unspecified) | Err(_) => Err(invalid("action")),
    }
}

/// Decodes and validates a plan.
pub(super) fn decode_plan(plan: Option<pb::RolloutPlan>, map: &ShardMap) -> Result<Plan, LinkingError> {
    let pb::RolloutPlan { policy, stages, expected_reasons } =
        plan.ok_or_else(|| LinkingError::new("plan", "is missing"))?;
    let policy = decode_policy(policy.unwrap_or_default()).map_err(|error| error.within("policy"))?;
    let stages = stages.into_iter().enumerate();
    let stages = stages.map(|(at, stage)| decode_stage(stage, map).map_err(|e| e.within(&format!("stages[{at}]"))));
    if let Some(name) = expected_reasons.iter().find(|name| Reason::from_name(name).is_none()) {
        return Err(unknown("expected_reasons", name, "an error reason such as CLIENT_OUTDATED"));
    }
    let plan = Plan { policy, stages: stages.collect::<Result<_, _>>()?, expected_reasons };
    plan.validate()?;
    Ok(plan)
}

fn decode_policy(policy: pb::LinkingPolicy) -> Result<LinkingPolicy, LinkingError> {
    let built_in = LinkingPolicy::default();
    let methods = built_in.methods();
    if let Some(name) = policy.methods.iter().find(|name| !methods.contains(&name.as_str())) {
        return Err(unknown("methods", name, &one_of(&methods)));
    }
    let allows = |method: &str| policy.methods.is_empty() || policy.methods.iter().any(|name| name == method);
    let step_up = match pb::StepUp::try_from(policy.step_up) {
        Ok(pb::StepUp::Unspecified) => StepUp::Never,
        Ok(pb::StepUp::DifferentContext) => StepUp::DifferentContext,
        Ok(pb::StepUp::Always) => StepUp::Always,
        Err(_) => return Err(unknown("step_up", &policy.step_up.to_string(), "a value of StepUp")),
    };
    let code_tries_max = match policy.code_tries_max {
        0 => built_in.code_tries_max,
        tries => u8::try_from(tries).map_err(|_| {
            LinkingError::new("code_tries_max", format!("must be from 1 to {CODE_TRIES_MAX}, not {tries}"))
        })?,
    };
    let or = |ms: u64, default: u64| if ms == 0 { default } else { ms };
    Ok(LinkingPolicy {
        version: 0,
        qr_ticket_ttl_ms: or(policy.qr_ticket_ttl_ms, built_in.qr_ticket_ttl_ms),
        code_ticket_ttl_ms: or(policy.code_ticket_ttl_ms, built_in.code_ticket_ttl_ms),
        allows_qr: allows("qr"),
        allows_code: allows("code"),
        min_app_versions: policy.min_app_versions,
        step_up,
        companions_max: (policy.companions_max != 0).then_some(policy.companions_max),
        code_tries_max,
    })
}

fn decode_stage(stage: pb::RolloutStage, map: &ShardMap) -> Result<Stage, LinkingError> {
    let names = || one_of(map.regions.iter().map(|region| &region.name));
    let regions = stage.regions.iter().map(|name| map.region(name).ok_or_else(|| unknown("regions", name, &names())));
    let optional = |text: String| (!text.is_empty()).then_some(text);
    Ok(Stage {
        regions: regions.collect::<Result<_, _>>()?,
        platforms: stage.platforms,
        min_app_version: optional(stage.min_app_version),
        max_app_version: optional(stage.max_app_version),
        percent: stage.percent,
        bake_ms: stage.bake_ms,
        min_attempts: stage.min_attempts,
    })
}

/// Defaults are spelled out.
pub(super) fn policy_to_proto(policy: &LinkingPolicy) -> pb::LinkingPolicy {
    let step_up = match policy.step_up {
        StepUp::Never => pb::StepUp::Unspecified,
        StepUp::DifferentContext => pb::StepUp::DifferentContext,
        StepUp::Always => pb::StepUp::Always,
    };
    pb::LinkingPolicy {
        version: policy.version,
        qr_ticket_ttl_ms: policy.qr_ticket_ttl_ms,
        code_ticket_ttl_ms: policy.code_ticket_ttl_ms,
        methods: policy.methods().into_iter().map(str::to_owned).collect(),
        min_app_versions: policy.min_app_versions.clone(),
        step_up: step_up.into(),
        companions_max: policy.companions_max.unwrap_or_default(),
        code_tries_max: policy.code_tries_max.into(),
    }
}

fn event_to_proto(event: &Event) -> pb::LinkingEvent {
    pb::LinkingEvent {
        action: event.kind.name().to_owned(),
        operator: event.operator.clone().unwrap_or_default(),
        is_automatic: event.operator.is_none(),
        wall_ms: event.wall_ms,
        note: event.note.clone(),
    }
}

pub(super) fn rollout_to_proto(router: &ShardRouter, rollout: &Rollout) -> pb::Rollout {
    let stages = rollout.plan.stages.iter().map(|stage| pb::RolloutStage {
        regions: stage.regions.iter().map(|region| router.region_name(*region)).collect(),
        platforms: stage.platforms.clone(),
        min_app_version: stage.min_app_version.clone().unwrap_or_default(),
        max_app_version: stage.max_app_version.clone().unwrap_or_default(),
        percent: stage.percent,
        bake_ms: stage.bake_ms,
        min_attempts: stage.min_attempts,
    });
    let plan = pb::RolloutPlan {
        policy: Some(policy_to_proto(&rollout.plan.policy)),
        stages: stages.collect(),
        expected_reasons: rollout.plan.expected_reasons.clone(),
    };
    let state = match rollout.state {
        RolloutState::Running => pb::RolloutState::Running,
        RolloutState::Halted => pb::RolloutState::Halted,
        RolloutState::Completed => pb::RolloutState::Completed,
        RolloutState::RolledBack => pb::RolloutState::RolledBack,
    };
    pb::Rollout {
        plan: Some(plan),
        state: state.into(),
        stage: rollout.stage.into(),
        events: rollout.events.iter().map(event_to_proto).collect(),
    }
}

pub(super) fn incident_to_proto(router: &ShardRouter, incident: &Incident) -> pb::Incident {
    pb::Incident {
        id: incident.id,
        region: incident.region.map(|region| router.region_name(region)).unwrap_or_default(),
        message: incident.message.clone(),
        tickets_per_second: incident.tickets_per_second,
        opened: Some(event_to_proto(&incident.opened)),
        closed: incident.closed.as_ref().map(event_to_proto),
    }
}

pub(super) fn updates_to_proto(incident: &Incident) -> Vec<pb::PostedUpdate> {
    let posted = |update: &Event| pb::PostedUpdate { incident: incident.id, event: Some(event_to_proto(update)) };
    incident.updates.iter().map(posted).collect()
}
