//! Requests that need the current cluster version, sent while a node still runs the first release (I25).

use kindred_client::request_id;
use kindred_core::model::Requester;
use kindred_recorder::driver::{Reply, Route, device_info};
use kindred_wire::reason::Reason;

use crate::summary::Violation;
use crate::workload::clients::account::SimAccount;
use crate::workload::run_state::{Rollout, RunState};

impl SimAccount {
    /// Opens a ticket with a P-256 key, which the first release could not read from its log.
    pub async fn open_with_gated_key(&self, node: usize) {
        let (device, request) = (self.clients.p256_device(), request_id(&self.clients.env));
        let requester = Requester { device: device_info("web", &self.name), location: "somewhere".into() };
        let actor = self.actor("early browser");
        let open = self
            .clients
            .retry(&actor, Route::write(node), async |caller| caller.open(&device, &requester, request).await);
        check_gated(&self.clients.run_state, "OpenTicket with a P-256 key", &open.await);
    }
}

/// Checks the reply to a request that was sent during [`Rollout::Mixed`]: it is a refusal that names the next step.
pub fn check_gated<T>(run_state: &RunState, what: &str, reply: &Reply<T>) {
    let problem = match reply {
        _ if run_state.rollout() != Rollout::Mixed => return,
        Reply::Ok(_) => "succeeded".to_owned(),
        Reply::Refused(error)
            if error.reason() == Some(Reason::InvalidRequest) && !error.to_string().contains("upgrade finalize") =>
        {
            format!("was refused without the next step ({error})")
        }
        Reply::Refused(_) | Reply::Unknown => return,
    };
    let text = format!("{what} {problem} while a node ran the first release");
    run_state.report_violation(Violation::new("cluster_version", text));
}
