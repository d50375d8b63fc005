//! Counts sign-ins, renewals and sign-outs, by the app of the device that acted.

use std::sync::Arc;

use kindred_core::id::{AccountId, ShardId};
use kindred_core::state_machine::events::SignOut;
use kindred_health::diagnosis::Report;
use kindred_health::snapshot::Stage;
use kindred_health::sources::hash;
use kindred_health::steps::labels::OPERATOR;
use kindred_health::steps::{Labels, LossReason, Step, StepResult, labels};
use kindred_wire::app::App;
use kindred_wire::caller::{ReasonedActor, backend_name};
use kindred_wire::convert;
use kindred_wire::labels::PROBE_PLATFORM;
use kindred_wire::pb::session::v1::{Device, DeviceProof, RenewTokenReply};
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;
use tonic::metadata::MetadataMap;

use super::callers::{Caller, Subject};
use super::classify::{Class, classify};
use crate::health::OIDC_PLATFORM;
use crate::health::monitor::Monitor;

/// A call of a session, whose proof has not been verified.
pub(crate) struct SessionCall {
    monitor: Arc<Monitor>,
    caller: Caller,
    account: Option<AccountId>,
    session: u64,
    request: Option<Subject>,
    started_ms: u64,
}

impl SessionCall {
    pub(crate) fn new(monitor: &Arc<Monitor>, metadata: &MetadataMap, proof: Option<&DeviceProof>) -> Self {
        Self {
            monitor: monitor.clone(),
            caller: Caller::new(metadata, &monitor.labels(metadata, "")),
            started_ms: monitor.counts.now_ms(),
            account: proof.and_then(|proof| AccountId::new(&proof.account)),
            session: proof.map_or(0, |proof| hash(&[b"session", &proof.session])),
            request: proof.and_then(|proof| proof.request_id[..].try_into().ok()),
        }
    }

    /// Takes the call for a registration, a join or the start of an account recovery. It names the device, and its
    /// account if the proof does not.
    pub(crate) fn sign_in(mut self, device: Option<&Device>, account: &[u8]) -> SignIn {
        self.caller.app = self.caller.app.or_else(|| device.map(app_of));
        SignIn(Some(Self { account: self.account.or_else(|| AccountId::new(account)), ..self }))
    }

    pub(crate) fn count_renewal(mut self, result: Result<&RenewTokenReply, &Failure>) {
        let linked_as = || result.ok()?.session.as_ref()?.device.as_ref().map(app_of);
        self.caller.app = self.caller.app.or_else(linked_as);
        self.count(Step::Connect, result.err());
    }

    fn is_probe(&self) -> bool {
        self.caller.app.as_ref().is_some_and(|app| app.platform == PROBE_PLATFORM)
    }

    fn count(&self, step: Step, failure: Option<&Failure>) {
        let counts = &self.monitor.counts;
        let (Some(account), Some(shards), false) = (&self.account, self.monitor.shards.upgrade(), self.is_probe())
        else {
            return;
        };
        let result = match failure {
            // A device that renews again and again would otherwise outweigh its own loss.
            None if step == Step::Connect && !counts.is_first_renewal(self.session) => return,
            None => StepResult::Succeeded(Some(counts.now_ms().saturating_sub(self.started_ms))),
            // Steps of the protocol, and the end of a session, which is counted where it commits.
            Some(Failure {
                reason: Reason::NonceStale | Reason::EpochChanged | Reason::AccountExists | Reason::SignedOut,
                ..
            }) => return,
            Some(it) if it.retry_after_ms.is_some() && !counts.has_lasted(hash(&[b"retry", account.as_bytes()])) => {
                return;
            }
            Some(it) if classify(Stage::Session, it) == Some(Class::Declined) => {
                StepResult::Lost(LossReason::Declined(it.reason))
            }
            Some(failure) => StepResult::Lost(LossReason::Refused(failure.reason)),
        };
        let mut labels = app_labels(self.caller.app.as_ref());
        if let Some(region) = shards.map().regions.get(usize::from(shards.region().0)) {
            labels.push(labels::REGION, &region.name);
        }
        labels.append(&self.caller.labels);
        let sources = failure.map(|_| self.caller.sources(account.as_bytes())).unwrap_or_default();
        counts.count_step(&labels, step, result, &sources);
    }

    /// Names the caller of an unlink that has succeeded. `shard` finds the shard of its account.
    pub(crate) fn announce_unlink(self, shard: impl FnOnce(&AccountId) -> Option<ShardId>) {
        if let Some((account, request)) = self.account.zip(self.request) {
            self.monitor.callers.announce(&self.monitor, request, self.caller, &[shard(&account)]);
        }
    }
}

/// If it is dropped unfinished, its caller has timed out or left.
pub(crate) struct SignIn(Option<SessionCall>);

impl SignIn {
    /// Counts the result, and returns it.
    pub(crate) fn finish<T>(mut self, result: Result<T, Failure>) -> Result<T, Failure> {
        self.0.take().into_iter().for_each(|call| call.count(Step::SignIn, result.as_ref().err()));
        result
    }

    pub(crate) fn discard(mut self) {
        self.0 = None;
    }
}

impl Drop for SignIn {
    fn drop(&mut self) {
        if let Some(call) = &self.0 {
            call.count(Step::SignIn, Some(&Failure::new(Reason::OutcomeUnknown)));
        }
    }
}

/// The documented reason codes with which the OpenID Connect provider ends sessions when nothing is wrong.
const OIDC_ROUTINE_REASONS: [&str; 4] = ["oidc_logout", "oidc_replaced", "oidc_abandoned", "oidc_expired"];

pub(super) fn count_sign_out(monitor: &Monitor, sign_out: &SignOut) {
    let SignOut { account, reason, command, actor, operator, device } = sign_out;
    if device.platform == PROBE_PLATFORM {
        return;
    }
    let backend = operator.as_deref().and_then(backend_name);
    let signed_out =
        [(labels::SIGNED_OUT_PLATFORM, &*device.platform), (labels::SIGNED_OUT_APP_VERSION, &device.app_version)];
    let mut labels: Labels = signed_out.into_iter().chain(backend.map(|name| (labels::BACKEND, name))).collect();

    let reason = convert::end_reason_name(*reason);
    ::metrics::counter!(crate::metrics::SIGN_OUTS, "reason" => reason).increment(1);

    let is_app_logout = device.platform == OIDC_PLATFORM
        && operator
            .as_deref()
            .and_then(ReasonedActor::parse)
            .is_some_and(|it| OIDC_ROUTINE_REASONS.contains(&it.reason));
    if reason == convert::SESSION_EXPIRED || is_app_logout {
        return monitor.counts.count_step(&labels, Step::SignOut, StepResult::Routine(reason), &[]);
    }
    let account = account.clone();
    let linked_as = actor.as_ref().map(App::from);
    let is_by_device = linked_as.is_some();
    let linked_as = linked_as.unwrap_or_else(|| App { platform: OPERATOR.to_owned(), version: String::new() });
    let count = move |monitor: &Monitor, caller: &Caller| {
        let app = caller.app.clone().unwrap_or(linked_as);
        let sources = caller.sources(account.as_bytes());
        labels.append(app_labels(Some(&app)).as_str());
        labels.append(&caller.labels);
        monitor.counts.count_step(&labels, Step::SignOut, StepResult::Lost(LossReason::SignedOut(reason)), &sources);
    };
    if is_by_device {
        monitor.callers.when_known(monitor, command.0, count)
    } else {
        count(monitor, &Caller::default())
    }
}

/// Counts what a client has told Diagnose. Without an address, its retries could not be told from other users.
pub(crate) fn count_report(monitor: &Monitor, metadata: &MetadataMap, report: &Report, details: &Labels) {
    if let Some((error, address)) = report.counted_error().zip(Caller::new(metadata, details).address) {
        let mut labels = report.counted_labels();
        labels.append(details.as_str());
        monitor.counts.count_step(&labels, report.counted_step(), StepResult::Reported(error), &[address]);
    }
}

fn app_of(device: &Device) -> App {
    App { platform: device.platform.clone(), version: device.app_version.clone() }
}

fn app_labels(app: Option<&App>) -> Labels {
    app.into_iter().flat_map(|app| [(labels::APP_VERSION, &*app.version), (labels::PLATFORM, &app.platform)]).collect()
}
