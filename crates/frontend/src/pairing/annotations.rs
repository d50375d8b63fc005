//! Adds the policy version and the open incident to the refusals of pairing calls.

use std::sync::Arc;

use kindred_core::id::RegionIndex;
use kindred_core::model::Ticket;
use kindred_wire::status::{Failure, INCIDENT, INCIDENT_MESSAGE, POLICY_VERSION};

use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

pub(super) struct Annotator {
    router: Arc<ShardRouter>,
}

impl Annotator {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone() }
    }

    /// Adds the active policy's version and this region's incident, unless the failure already has its own.
    pub(super) fn annotate(&self, failure: Failure) -> Failure {
        self.annotate_for(failure, None, self.router.shards().region())
    }

    /// Adds the ticket's policy version and the incident in the ticket's region or else in this one.
    pub(super) fn annotate_ticket(&self, failure: Failure, ticket: &Ticket) -> Failure {
        self.annotate_for(failure, Some(ticket.policy_version()), ticket.id.region())
    }

    pub(super) fn annotate_for(&self, mut failure: Failure, version: Option<u64>, region: RegionIndex) -> Failure {
        let registry = self.router.shards().registry();
        let linking = &registry.linking;
        if !failure.metadata.contains_key(POLICY_VERSION) {
            failure = failure.with(POLICY_VERSION, version.unwrap_or(linking.active.version));
        }
        match linking.incident(region).or_else(|| linking.incident(self.router.shards().region())) {
            Some(incident) if !failure.metadata.contains_key(INCIDENT) => {
                failure.with(INCIDENT, incident.id).with(INCIDENT_MESSAGE, &incident.message)
            }
            _ => failure,
        }
    }
}
