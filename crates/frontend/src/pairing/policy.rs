//! Applies the linking policy to new tickets, and adds the policy version and the open incident to refusals.

use std::sync::Arc;
use std::time::Duration;

use kindred_core::cluster::version::ClusterVersion;
use kindred_core::id::{PublicKey, RegionIndex, TicketId};
use kindred_core::linking::PolicyRefusal;
use kindred_core::linking::terms::{StepUp, TicketTerms};
use kindred_core::model::{Device, Method, Ticket};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::outcome::CommitResult;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, INCIDENT, INCIDENT_MESSAGE, POLICY_VERSION, WHY};

use crate::context::ServiceContext;

/// How long a refusal waits for its ticket's policy version. After that it reports the active policy's.
const VERSION_LOOKUP_TIMEOUT: Duration = Duration::from_millis(250);

/// A ticket that a device asks to open.
pub(super) struct NewTicket<'a> {
    pub(super) id: &'a TicketId,
    pub(super) device_key: &'a PublicKey,
    pub(super) method: &'a Method,
    pub(super) device: &'a Device,
    /// Whether a gateway reported the device's location. Otherwise the device chose it.
    pub(super) is_located: bool,
}

impl ServiceContext {
    /// The terms of a new ticket; `None` at cluster version 1.
    pub(super) async fn ticket_terms(&self, new: NewTicket<'_>) -> Result<Option<TicketTerms>, Failure> {
        if self.shards().cluster_version() < ClusterVersion::LINKING_POLICY {
            return Ok(None);
        }
        let registry = self.shards().registry();
        let (policy, trial) = registry.linking.assign(new.id.region(), new.device, new.device_key);
        match policy.terms(new.method, new.device, trial) {
            Ok(terms) if terms.step_up == StepUp::DifferentContext && !new.is_located => {
                Ok(Some(TicketTerms { step_up: StepUp::Always, ..terms }))
            }
            Ok(terms) => Ok(Some(terms)),
            // The request may be a retry of one that committed under an earlier policy.
            Err(refusal) => match Box::pin(self.read_ticket(new.id)).await {
                Ok(read) => Ok(read.answer.ticket.terms.clone()),
                Err(failure) if failure.reason == Reason::TicketNotFound => {
                    Err(policy_failure(&refusal).with(POLICY_VERSION, policy.version))
                }
                Err(failure) => Err(failure.with(POLICY_VERSION, policy.version)),
            },
        }
    }

    /// Like [`Self::submit_ticket`], for a ticket that already exists. A refusal names the ticket's policy version.
    pub(super) async fn submit_step(
        &self,
        id: &TicketId,
        submission: Submission,
    ) -> Result<(Arc<Ticket>, CommitResult), Failure> {
        match self.submit_ticket(id, submission).await {
            // A device without a nonce gets this and repeats at once, so it is not worth a read.
            Err(failure) if failure.reason == Reason::NonceStale => Err(failure),
            Err(failure) => Err(self.annotate_for(failure, Box::pin(self.policy_version_of(id)).await, id.region())),
            committed => committed,
        }
    }

    async fn policy_version_of(&self, id: &TicketId) -> Option<u64> {
        let read = self.query(self.ticket_shard(id).ok()?, Query::Ticket(*id), Consistency::Local);
        match tokio::time::timeout(VERSION_LOOKUP_TIMEOUT, read).await.ok()?.ok()?.answer {
            Answer::Ticket(answer) => Some(answer?.ticket.policy_version()),
            _ => None,
        }
    }

    /// Adds the active policy's version and this region's incident, unless the failure already has its own.
    pub(super) fn annotate(&self, failure: Failure) -> Failure {
        self.annotate_for(failure, None, self.shards().region())
    }

    /// Adds the ticket's policy version and the incident in the ticket's region or else in this one.
    pub(super) fn annotate_ticket(&self, failure: Failure, ticket: &Ticket) -> Failure {
        self.annotate_for(failure, Some(ticket.policy_version()), ticket.id.region())
    }

    pub(super) fn annotate_for(&self, mut failure: Failure, version: Option<u64>, region: RegionIndex) -> Failure {
        let registry = self.shards().registry();
        let linking = &registry.linking;
        if !failure.metadata.contains_key(POLICY_VERSION) {
            failure = failure.with(POLICY_VERSION, version.unwrap_or(linking.active.version));
        }
        match linking.incident(region).or_else(|| linking.incident(self.shards().region())) {
            Some(incident) if !failure.metadata.contains_key(INCIDENT) => {
                failure.with(INCIDENT, incident.id).with(INCIDENT_MESSAGE, &incident.message)
            }
            _ => failure,
        }
    }
}

fn policy_failure(refusal: &PolicyRefusal) -> Failure {
    match refusal {
        PolicyRefusal::ClientOutdated { min_app_version } => Failure::new(Reason::ClientOutdated)
            .with("min_app_version", min_app_version)
            .with(WHY, format!("the linking policy requires app version {min_app_version} or later; update the app")),
        PolicyRefusal::MethodNotAllowed { allowed_methods } => {
            let allowed = allowed_methods.join(",");
            let why = format!("the linking policy does not allow this pairing method; allowed methods: {allowed}");
            Failure::new(Reason::CallerNotAllowed).with("allowed_methods", allowed).with(WHY, why)
        }
    }
}
