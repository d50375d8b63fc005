//! Operator calls for rollouts of the linking policy and for incident mode. Reuse a request id until it has a reply.

use kindred_wire::caller::{ACCOUNT_NAME_METADATA, CONFIRM_INCIDENT_METADATA, LOGIN_AGE_METADATA, REASON_METADATA};
use kindred_wire::calls::RpcChannel;
use kindred_wire::labels::LABELS_METADATA;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::pb::admin::v1::linking_client::LinkingClient;
use tonic::Request;

use crate::{Client, Error};

impl Client {
    /// Lets this client sign out all other sessions, replace a primary and complete an account recovery while the
    /// incident is open. Without it they fail with INCIDENT_FROZEN, where `error.number("incident")` is the id. Ask the
    /// user first, and confirm on a clone: `client.clone().with_confirmed_incident(id)`.
    #[must_use]
    pub fn with_confirmed_incident(mut self, id: u64) -> Self {
        self.confirmed_incident = Some(id);
        self
    }

    /// Adds the confirmation, the reason, the login's age and name, the app and the labels to each attempt of `call`.
    pub(crate) fn with_metadata<Req, F, C: Fn(RpcChannel, Request<Req>) -> F>(
        &self,
        call: C,
    ) -> impl Fn(RpcChannel, Req) -> F + use<Req, F, C> {
        let confirmed = self.confirmed_incident;
        let reason = self.reason.clone();
        let login_age_ms = self.login_age_ms;
        let account_name = self.account_name.clone();
        let app = self.app.clone();
        let labels = self.labels.clone();
        move |channel, message| {
            let mut request = Request::new(message);
            if let Some(id) = confirmed {
                request.metadata_mut().insert(CONFIRM_INCIDENT_METADATA, id.into());
            }
            if let Some(reason) = &reason {
                request.metadata_mut().insert(REASON_METADATA, reason.clone());
            }
            if let Some(age_ms) = login_age_ms {
                request.metadata_mut().insert(LOGIN_AGE_METADATA, age_ms.into());
            }
            if let Some(name) = &account_name {
                request.metadata_mut().insert_bin(ACCOUNT_NAME_METADATA, name.clone());
            }
            app.iter().for_each(|app| app.add_to(request.metadata_mut()));
            if let Some(labels) = &labels {
                request.metadata_mut().insert(LABELS_METADATA, labels.clone());
            }
            call(channel, request)
        }
    }

    /// Returns the active policy, the rollouts and the incidents, even without a quorum.
    pub async fn get_linking(&self) -> Result<pb::GetLinkingReply, Error> {
        self.call(pb::GetLinkingRequest {}, async |c, r| LinkingClient::new(c).get_linking(r).await).await
    }

    /// Validates a rollout and, unless it is a dry run, starts its first stage.
    pub async fn start_rollout(&self, request: pb::StartRolloutRequest) -> Result<pb::StartRolloutReply, Error> {
        self.call(request, async |c, r| LinkingClient::new(c).start_rollout(r).await).await
    }

    /// Halts, resumes or rolls back a rollout.
    pub async fn change_rollout(&self, request: pb::ChangeRolloutRequest) -> Result<pb::ChangeRolloutReply, Error> {
        self.call(request, async |c, r| LinkingClient::new(c).change_rollout(r).await).await
    }

    /// Opens an incident for the cluster or a region.
    pub async fn open_incident(&self, request: pb::OpenIncidentRequest) -> Result<pb::OpenIncidentReply, Error> {
        self.call(request, async |c, r| LinkingClient::new(c).open_incident(r).await).await
    }

    /// Posts a public update to an open incident.
    pub async fn update_incident(&self, request: pb::UpdateIncidentRequest) -> Result<pb::UpdateIncidentReply, Error> {
        self.call(request, async |c, r| LinkingClient::new(c).update_incident(r).await).await
    }

    /// Closes an incident.
    pub async fn close_incident(&self, request: pb::CloseIncidentRequest) -> Result<pb::CloseIncidentReply, Error> {
        self.call(request, async |c, r| LinkingClient::new(c).close_incident(r).await).await
    }
}
