//! What an open incident does to account calls: idle sweeps pause, and calls that end several sessions or the
//! primary's need a confirmation. Unlinking one named session is never checked.
//!
//! The checks read this node's copy of the registry, so they work while the metadata shard has no leader.

use std::cmp::Reverse;
use std::sync::Arc;

use kindred_core::cluster::registry::Registry;
use kindred_core::id::{AccountId, RegionIndex, RequestId};
use kindred_core::linking::Incident;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::caller::CONFIRM_INCIDENT_METADATA;
use kindred_wire::pb::status::v1::IncidentUpdate;
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, INCIDENT, INCIDENT_MESSAGE, WHY};
use tonic::metadata::MetadataMap;

use crate::request::reply::unexpected;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;

/// The incident that a call confirms, if any. A value that is not a number confirms none.
#[derive(Clone, Copy)]
pub(crate) struct Confirmation(Option<u64>);

impl Confirmation {
    pub(crate) fn of(metadata: &MetadataMap) -> Self {
        Self(metadata.get(CONFIRM_INCIDENT_METADATA).and_then(|id| id.to_str().ok()?.trim().parse().ok()))
    }
}

/// The updates to the open incidents, newest first. They are public, so they do not name their operators.
pub(crate) fn incident_updates(registry: &Registry) -> Vec<IncidentUpdate> {
    let mut updates = Vec::new();
    for incident in registry.linking.open_incidents() {
        let mut wall_ms = u64::MAX;
        for update in incident.updates.iter().rev() {
            // Leaders' clocks differ, which must not put an update above a later one.
            wall_ms = wall_ms.min(update.wall_ms);
            updates.push(IncidentUpdate { incident: incident.id, wall_ms, message: update.note.clone() });
        }
    }
    updates.sort_by_key(|update| Reverse(update.wall_ms));
    updates
}

fn frozen(incident: &Incident, consequence: &str) -> Failure {
    let Incident { id, message, .. } = incident;
    Failure::new(Reason::IncidentFrozen)
        .with(INCIDENT, id)
        .with(INCIDENT_MESSAGE, message)
        .with(WHY, format!("incident {id} is open ({message}); {consequence}"))
}

pub(crate) struct Incidents {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
}

impl Incidents {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone(), accounts: shared.accounts.clone() }
    }

    /// Fails if an incident affects `home`, unless the call confirms it or retries a request that was already decided.
    pub(crate) async fn require_confirmation(
        &self,
        Confirmation(confirmed): Confirmation,
        account: &AccountId,
        home: RegionIndex,
        request: RequestId,
    ) -> Result<(), Failure> {
        let registry = self.router.shards().registry();
        let Some(incident) = registry.linking.incident(home) else { return Ok(()) };
        if registry.linking.open_incidents().any(|open| open.affects(home) && Some(open.id) == confirmed) {
            return Ok(());
        }
        // A refusal says that nothing happened, which would be false if an earlier attempt has committed.
        let query = Query::HasReply(account.clone(), request);
        match self
            .accounts
            .query(account, &self.router.region_name(home), query, Consistency::Linearizable)
            .await?
            .1
            .answer
        {
            Answer::HasReply(true) => Ok(()),
            Answer::HasReply(false) => {
                let id = incident.id;
                Err(frozen(incident, &format!("wait, or repeat the call with {CONFIRM_INCIDENT_METADATA}: {id}")))
            }
            _ => Err(unexpected()),
        }
    }

    /// Fails if an incident pauses the idle sweep for accounts of this home region.
    pub(crate) fn check_sweep(&self, home: RegionIndex) -> Result<(), Failure> {
        let registry = self.router.shards().registry();
        let incident = registry.linking.incident(home);
        incident.map_or(Ok(()), |incident| Err(frozen(incident, "idle sweeps are paused until it is closed")))
    }
}
