//! Counts renewals and sign-outs, by the app of the device that acted.

use std::sync::Arc;

use kindred_core::id::{AccountId, ShardId};
use kindred_core::state_machine::events::SignOut;
use kindred_health::recorder::OPERATOR;
use kindred_health::snapshot::{SessionCount, SessionEvent};
use kindred_health::sources::Sources;
use kindred_wire::app::App;
use kindred_wire::convert;
use kindred_wire::pb::session::v1::{DeviceProof, RenewTokenReply};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tonic::metadata::MetadataMap;

use super::callers::{Caller, Subject};
use super::endings::hash;
use crate::health::monitor::Monitor;

/// A call of a session, whose proof has not been verified.
pub(crate) struct SessionCall {
    monitor: Arc<Monitor>,
    caller: Caller,
    account: Option<AccountId>,
    session: u64,
    request: Option<Subject>,
}

impl SessionCall {
    pub(crate) fn new(monitor: &Arc<Monitor>, metadata: &MetadataMap, proof: Option<&DeviceProof>) -> Self {
        Self {
            monitor: monitor.clone(),
            caller: Caller::of(metadata),
            account: proof.and_then(|proof| AccountId::new(&proof.account)),
            session: proof.map_or(0, |proof| hash(&[b"session", &proof.session])),
            request: proof.and_then(|proof| proof.request_id[..].try_into().ok()),
        }
    }

    pub(crate) fn count_renewal(self, result: Result<&RenewTokenReply, &Failure>) {
        let (counts, Some(account)) = (&self.monitor.counts, &self.account) else { return };
        match result {
            Ok(reply) => {
                let linked_as = || {
                    let device = reply.session.as_ref()?.device.as_ref()?;
                    Some(App { platform: device.platform.clone(), version: device.app_version.clone() })
                };
                counts.count_session(one(SessionEvent::Renewed, "", self.caller.app.or_else(linked_as), &[]));
            }
            // The other refusals pass, or are facts about the session.
            Err(Failure { reason: reason @ (Reason::ProofInvalid | Reason::InvalidRequest), .. }) => {
                if counts.is_first_lately(self.session) {
                    let sources = self.caller.sources(account.as_bytes());
                    counts.count_session(one(SessionEvent::RenewalRefused, reason.name(), self.caller.app, &sources));
                }
            }
            Err(_) => {}
        }
    }

    /// Names the caller of an unlink that has succeeded. `shard` finds the shard of its account.
    pub(crate) fn announce_unlink(self, shard: impl FnOnce(&AccountId) -> Option<ShardId>) {
        if let Some((account, request)) = self.account.zip(self.request) {
            self.monitor.callers.announce(request, self.caller, &[shard(&account)]);
        }
    }
}

pub(super) fn count_sign_out(monitor: &Monitor, SignOut { account, reason, command, actor }: &SignOut) {
    let counts = monitor.counts.clone();
    let reason = convert::end_reason(*reason).as_str_name();
    counts.count_sign_out(reason);
    let account = account.clone();
    let linked_as = actor.as_ref().map(App::from);
    let is_by_device = linked_as.is_some();
    let linked_as = linked_as.unwrap_or_else(|| App { platform: OPERATOR.to_owned(), version: String::new() });
    let count = move |caller: &Caller| {
        let app = caller.app.clone().unwrap_or(linked_as);
        let sources = caller.sources(account.as_bytes());
        counts.count_session(one(SessionEvent::SignedOut, reason, Some(app), &sources));
    };
    if is_by_device { monitor.callers.when_known(command.0, count) } else { count(&Caller::default()) }
}

fn one(event: SessionEvent, reason: &str, app: Option<App>, sources: &[u32]) -> SessionCount {
    let App { platform, version: app_version } = app.unwrap_or_default();
    SessionCount { event, reason: reason.to_owned(), platform, app_version, count: 1, sources: Sources::of(sources) }
}
