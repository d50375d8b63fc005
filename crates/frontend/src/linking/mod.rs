//! The `kindred.admin.v1.Linking` service: rollouts of the linking policy, and incident mode.
//!
//! The rules are in [`kindred_core::linking`]. `controller` advances and rolls back rollouts, and `incident` enforces
//! incident mode on account calls.

pub(crate) mod controller;
mod convert;
pub(crate) mod incident;
mod progress;

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::registry::RegistryStep;
use kindred_core::env::Env;
use kindred_core::id::RequestId;
use kindred_core::linking::limits::INCIDENT_TICKETS_PER_SECOND_DEFAULT;
use kindred_core::linking::{Event, Linking, LinkingStep, StepContext};
use kindred_core::state_machine::command::Command;
use kindred_wire::convert::request_id;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tokio::time::{sleep, timeout};
use tonic::{Request, Response, Status};

use self::convert::{
    decode_action, decode_plan, incident_to_proto, policy_to_proto, refusal, rollout_to_proto, updates_to_proto,
};
use self::progress::assess_rollout;
use crate::health::cluster::ClusterHealth;
use crate::request::principal::require_operator;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

/// How long GetLinking waits for the metadata shard before it answers from an older copy.
const READ_TIMEOUT: Duration = Duration::from_secs(2);

pub(crate) struct LinkingService {
    env: Env,
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
    health: Arc<ClusterHealth>,
}

#[tonic::async_trait]
impl pb::linking_server::Linking for LinkingService {
    async fn get_linking(&self, _: Request<pb::GetLinkingRequest>) -> Result<Response<pb::GetLinkingReply>, Status> {
        let read = |level| async move { timeout(READ_TIMEOUT, self.metadata.linking(level)).await.ok()?.ok() };
        let current = read(Consistency::Linearizable).await;
        let is_stale = current.is_none();
        let known = if is_stale { read(Consistency::Local).await } else { current };
        let (linking, now_ms) = known.unwrap_or_else(|| (self.router.shards().registry().linking.clone(), 0));
        let progress = assess_rollout(&self.health, &linking, now_ms).await.map(|(progress, _)| progress);
        Ok(Response::new(pb::GetLinkingReply {
            active: Some(policy_to_proto(&linking.active)),
            rollouts: linking.rollouts.iter().rev().map(|rollout| rollout_to_proto(&self.router, rollout)).collect(),
            progress,
            incidents: linking
                .incidents
                .iter()
                .rev()
                .map(|incident| incident_to_proto(&self.router, incident))
                .collect(),
            is_stale,
            incident_updates: linking.incidents.iter().flat_map(updates_to_proto).collect(),
        }))
    }

    async fn start_rollout(
        &self,
        request: Request<pb::StartRolloutRequest>,
    ) -> Result<Response<pb::StartRolloutReply>, Status> {
        let operator = require_operator(request.extensions())?;
        Ok(Response::new(self.start_plan(&operator, request.into_inner()).await?))
    }

    async fn change_rollout(
        &self,
        request: Request<pb::ChangeRolloutRequest>,
    ) -> Result<Response<pb::ChangeRolloutReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::ChangeRolloutRequest { request_id: id, policy_version, action, note } = request.into_inner();
        let request = decode_request_id(&id)?;
        let action = decode_action(action)?;
        let step = LinkingStep::Change { request, rollout: policy_version, action, note };
        let linking = self.commit_step(&operator, step).await?;
        let rollout = linking.rollouts.iter().find(|rollout| rollout.version() == policy_version);
        Ok(Response::new(pb::ChangeRolloutReply {
            rollout: rollout.map(|rollout| rollout_to_proto(&self.router, rollout)),
        }))
    }

    async fn open_incident(
        &self,
        request: Request<pb::OpenIncidentRequest>,
    ) -> Result<Response<pb::OpenIncidentReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::OpenIncidentRequest { request_id: id, region, message, tickets_per_second: rate } =
            request.into_inner();
        let request = decode_request_id(&id)?;
        let region = (!region.is_empty()).then(|| self.router.known_region(&region, "region")).transpose()?;
        let tickets_per_second = if rate == 0 { INCIDENT_TICKETS_PER_SECOND_DEFAULT } else { rate };
        let step = LinkingStep::OpenIncident { request, region, message, tickets_per_second };
        let linking = self.commit_step(&operator, step).await?;
        let incident = linking.incidents.iter().find(|incident| incident.opened.request == Some(request));
        Ok(Response::new(pb::OpenIncidentReply {
            incident: incident.map(|incident| incident_to_proto(&self.router, incident)),
        }))
    }

    async fn update_incident(
        &self,
        request: Request<pb::UpdateIncidentRequest>,
    ) -> Result<Response<pb::UpdateIncidentReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::UpdateIncidentRequest { request_id: request, id, message } = request.into_inner();
        let step = LinkingStep::UpdateIncident { request: decode_request_id(&request)?, id, message };
        let linking = self.commit_step(&operator, step).await?;
        let incident = linking.incidents.iter().find(|incident| incident.id == id);
        Ok(Response::new(pb::UpdateIncidentReply {
            incident: incident.map(|incident| incident_to_proto(&self.router, incident)),
            updates: incident.map(updates_to_proto).unwrap_or_default(),
        }))
    }

    async fn close_incident(
        &self,
        request: Request<pb::CloseIncidentRequest>,
    ) -> Result<Response<pb::CloseIncidentReply>, Status> {
        let operator = require_operator(request.extensions())?;
        let pb::CloseIncidentRequest { request_id: request, id, note } = request.into_inner();
        let step = LinkingStep::CloseIncident { request: decode_request_id(&request)?, id, note };
        let linking = self.commit_step(&operator, step).await?;
        let incident = linking.incidents.iter().find(|incident| incident.id == id);
        let incident = incident.map(|incident| incident_to_proto(&self.router, incident));
        Ok(Response::new(pb::CloseIncidentReply { incident }))
    }
}

fn decode_request_id(bytes: &[u8]) -> Result<RequestId, Failure> {
    Ok(request_id(bytes, "request_id")?)
}

impl LinkingService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            metadata: shared.metadata.clone(),
            health: shared.health.clone(),
        }
    }

    async fn start_plan(
        &self,
        operator: &str,
        pb::StartRolloutRequest { request_id, plan, dry_run }: pb::StartRolloutRequest,
    ) -> Result<pb::StartRolloutReply, Failure> {
        let is_anonymous_dry_run = dry_run && request_id.is_empty();
        let request =
            if is_anonymous_dry_run { self.router.random_request_id() } else { decode_request_id(&request_id)? };
        let plan = decode_plan(plan, &self.router.shards().map()).map_err(refusal)?;
        let step = LinkingStep::Start { request, plan: Box::new(plan) };
        let linking = if dry_run {
            self.preview_step(operator, &step).await?.1
        } else {
            self.commit_step(operator, step).await?
        };
        let is_ours = |event: &Event| event.request == Some(request);
        let rollout = linking.rollouts.iter().find(|rollout| rollout.events.iter().any(is_ours));
        Ok(pb::StartRolloutReply { rollout: rollout.map(|rollout| rollout_to_proto(&self.router, rollout)) })
    }

    /// Applies an operator's step to a copy of the current state. Returns the state before and after.
    async fn preview_step(&self, operator: &str, step: &LinkingStep) -> Result<(Linking, Linking), Failure> {
        let (before, now_ms) = self.metadata.linking(Consistency::Linearizable).await?;
        let context = StepContext { operator: Some(operator), now_ms, wall_ms: self.env.clock.wall_ms() };
        let after = before.after(step, &context).map_err(refusal)?;
        Ok((before, after))
    }

    /// Commits an operator's step and returns the resulting state.
    async fn commit_step(&self, operator: &str, step: LinkingStep) -> Result<Linking, Failure> {
        let (before, after) = self.preview_step(operator, &step).await?;
        if before == after {
            return Ok(after);
        }
        match self.metadata.submit(operator, Command::Registry(RegistryStep::Linking(step.clone()))).await {
            // The state changed after the preview, and a second one says how. If it passes, the state changed again.
            Err(failure) if failure.reason == Reason::InvalidRequest => {
                self.preview_step(operator, &step).await?;
                return Err(Failure::new(Reason::ShardUnavailable));
            }
            result => result?,
        }
        let read = self.metadata.linking(Consistency::Linearizable).await;
        let (linking, _) = read.map_err(|_| Failure::new(Reason::OutcomeUnknown))?;
        // The operator's next call should meet the change, whichever node serves it.
        sleep(self.router.shards().registry_lag()).await;
        Ok(linking)
    }
}
