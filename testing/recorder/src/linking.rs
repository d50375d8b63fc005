//! Recorded operator calls for rollouts and incidents.

use kindred_check::{Answer, Operation, RolloutAction};
use kindred_client::Error;
use kindred_core::id::RequestId;
use kindred_wire::convert::{Invalid, raw};
use kindred_wire::pb::admin::v1 as pb;

use crate::RecordingClient;

impl RecordingClient<'_> {
    /// Starts a rollout and returns the version of its policy.
    pub async fn start_rollout(self, plan: &pb::RolloutPlan, request: RequestId) -> Result<u64, Error> {
        let message =
            pb::StartRolloutRequest { request_id: raw(request.as_bytes()), plan: Some(plan.clone()), dry_run: false };
        let call = async {
            let rollout = self.client.start_rollout(message).await?.rollout;
            Ok(rollout.and_then(|rollout| rollout.plan?.policy).ok_or(Invalid("rollout"))?.version)
        };
        let op = Operation::StartRollout { request: request.to_string() };
        self.attempt(op, call, |version| Answer { policy_version: Some(*version), ..Answer::default() }).await
    }

    pub async fn change_rollout(
        self,
        policy_version: u64,
        action: RolloutAction,
        request: RequestId,
    ) -> Result<pb::ChangeRolloutReply, Error> {
        let message = pb::ChangeRolloutRequest {
            request_id: raw(request.as_bytes()),
            policy_version,
            action: i32::from(match action {
                RolloutAction::Halt => pb::RolloutAction::Halt,
                RolloutAction::Resume => pb::RolloutAction::Resume,
                RolloutAction::RollBack => pb::RolloutAction::RollBack,
            }),
            note: String::new(),
        };
        let op = Operation::ChangeRollout { policy_version, action, request: request.to_string() };
        self.attempt(op, self.client.change_rollout(message), |_| Answer::default()).await
    }

    /// Opens an incident and returns its id. An empty `region` stands for the whole cluster.
    pub async fn open_incident(self, region: &str, tickets_per_second: u32, request: RequestId) -> Result<u64, Error> {
        let message = pb::OpenIncidentRequest {
            request_id: raw(request.as_bytes()),
            region: region.to_owned(),
            message: "Linking is slow. Linked devices keep working.".to_owned(),
            tickets_per_second,
        };
        let call = async { Ok(self.client.open_incident(message).await?.incident.ok_or(Invalid("incident"))?.id) };
        let op = Operation::OpenIncident { request: request.to_string() };
        self.attempt(op, call, |id| Answer { incident: Some(*id), ..Answer::default() }).await
    }

    pub async fn update_incident(self, id: u64, request: RequestId) -> Result<pb::UpdateIncidentReply, Error> {
        let message = "We have found the cause.".to_owned();
        let message = pb::UpdateIncidentRequest { request_id: raw(request.as_bytes()), id, message };
        let op = Operation::UpdateIncident { incident: id, request: request.to_string() };
        self.attempt(op, self.client.update_incident(message), |_| Answer::default()).await
    }

    pub async fn close_incident(self, id: u64, request: RequestId) -> Result<pb::CloseIncidentReply, Error> {
        let message = pb::CloseIncidentRequest { request_id: raw(request.as_bytes()), id, note: String::new() };
        let op = Operation::CloseIncident { incident: id, request: request.to_string() };
        self.attempt(op, self.client.close_incident(message), |_| Answer::default()).await
    }
}
