//! Linking policies, their rollouts, and incidents.

use kindred_core::linking::{
    Event, EventKind, Incident, Linking, LinkingPolicy, LinkingStep, Plan, Rollout, RolloutAction, RolloutState, Stage,
};
use kindred_core::model::StepUp;

use crate::proto::{PolicyStepUp, TicketStepUp};

struct_codec! {
    Linking = Linking { active, rollouts, incidents, last_policy_version, last_incident_id }
    LinkingPolicy = LinkingPolicy {
        version, qr_ticket_ttl_ms, code_ticket_ttl_ms, allows_qr, allows_code, min_app_versions, step_up,
        companions_max, code_tries_max
    }
    Rollout = Rollout { plan, previous, state, stage, stage_started_ms, events }
    Plan = RolloutPlan { policy, stages, expected_reasons }
    Stage = RolloutStage { regions, platforms, min_app_version, max_app_version, percent, bake_ms, min_attempts }
    Incident = Incident { id, region, message, tickets_per_second, opened, updates, closed }
    Event = LinkingEvent { kind, operator, request, wall_ms, note }
}

oneof_codec! {
    LinkingStep = linking_step::Step in LinkingStep(step), "variant of a linking step" {
        Start { request, plan } = StartRollout,
        Change { request, rollout, action, note } = ChangeRollout,
        Advance { rollout, stage, note } = EndStage,
        Abort { rollout, stage, note } = EndStage,
        OpenIncident { request, region, message, tickets_per_second } = OpenIncident,
        CloseIncident { request, id, note } = CloseIncident,
        UpdateIncident { request, id, message } = UpdateIncident,
    }
}

enum_codec! { RolloutState = RolloutState, "state of a rollout" { Running, Halted, Completed, RolledBack } }
enum_codec! { RolloutAction = RolloutAction, "action on a rollout" { Halt, Resume, RollBack } }
enum_codec! {
    EventKind = LinkingEventKind, "kind of a linking event" {
        Started, Advanced, Halted, Resumed, Completed, RolledBack, Opened, Closed, Updated,
    }
}
enum_codec! { StepUp = PolicyStepUp, "step-up rule" { Never, DifferentContext, Always } }

// A ticket's terms use the same conversion for an enum of their own.
const _: () = assert!(
    TicketStepUp::Never as i32 == PolicyStepUp::Never as i32
        && TicketStepUp::DifferentContext as i32 == PolicyStepUp::DifferentContext as i32
        && TicketStepUp::Always as i32 == PolicyStepUp::Always as i32
);
