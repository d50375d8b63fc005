//! Requests that need a later cluster version, which are refused while a node runs a release without it (I25).

use kindred_client::{Error, request_id};
use kindred_core::model::Requester;
use kindred_recorder::driver::{Reply, Route, device_info};
use kindred_wire::reason::Reason;

use crate::summary::Violation;
use crate::workload::clients::account::SimAccount;
use crate::workload::run_state::{Rollout, RunState};

impl SimAccount {
    /// Opens a ticket with a P-256 key, which the first release could not read from its log.
    pub async fn open_with_gated_key(&self, node: usize) {
        let device = self.clients.p256_device();
        let request = request_id(&self.clients.env);
        let requester = Requester { device: device_info("web", &self.name), location: "somewhere".into() };
        let actor = self.actor("early browser");
        let open = self
            .clients
            .retry(&actor, Route::write(node), async |caller| caller.open(&device, &requester, request).await);
        check_gated(&self.clients.run_state, "OpenTicket with a P-256 key", Rollout::Mixed, &open.await);
    }
}

/// Checks the reply to a request that was sent during `rollout`. In a mixed cluster it is a refusal that names the next
/// step, and in a finalized one it is not.
pub fn check_gated<T>(run_state: &RunState, what: &str, rollout: Rollout, reply: &Reply<T>) {
    if rollout != Rollout::BeforeEvents {
        check_gated_by_version_3(run_state, what, rollout, reply);
    }
}

/// Like [`check_gated`], for a request that a cluster at version 2 refuses too.
pub fn check_gated_by_version_3<T>(run_state: &RunState, what: &str, rollout: Rollout, reply: &Reply<T>) {
    let names_step = |error: &Error| error.to_string().contains("kindred ctl upgrade finalize");
    let problem = match (rollout, reply) {
        _ if run_state.rollout() != rollout => return,
        (Rollout::Mixed | Rollout::BeforeEvents, Reply::Ok(_)) => {
            "succeeded while a node ran an earlier release".to_owned()
        }
        (Rollout::Mixed | Rollout::BeforeEvents, Reply::Refused(error))
            if error.reason() == Some(Reason::InvalidRequest) && !names_step(error) =>
        {
            format!("was refused without the next step: {error}")
        }
        (Rollout::Finalized, Reply::Refused(error)) if names_step(error) => {
            format!("was refused after the upgrade was finalized: {error}")
        }
        _ => return,
    };
    run_state.report_violation(Violation::new("cluster_version", format!("{what} {problem}")));
}
