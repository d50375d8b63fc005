//! One node's counts.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, TicketId};
use kindred_core::limits::HANDOFF_FIRST_HEARTBEAT_MS;
use kindred_core::model::{Device, TicketTerms, Trial};
use kindred_health::guardrail::{ArmCounts, TrialLedger};
use kindred_health::limits::{ANSWER_DEADLINE_MS, REPEAT_MS, RETRY_GRACE_MS};
use kindred_health::recorder::{Deadlines, Recorder};
use kindred_health::snapshot::{Cohort, Snapshot, Stage};
use kindred_health::steps::{Attempt, Labels, LossReason, Step, StepResult, UserGroup, labels};
use kindred_wire::labels::PROBE_PLATFORM;
use kindred_wire::pb::error::v1::Reason as PbReason;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::routing::health::{Arm, ArmTotals, Ending, Origin};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;

use super::callers::{Caller, Callers};
use super::endings::repeat_key;
use super::export::Exporter;
use crate::recent::RecentKeys;

/// A pairing, as it is counted.
struct Pairing {
    labels: Labels,
    attempt: Attempt,
    arm: Option<Arm>,
}

/// An attempt whose loss is a silence. It counts at its deadline even if it succeeded at once, or the last window
/// before a quiet night would hold only the losses. Its labels come from another node, possibly after its result.
#[derive(Default)]
struct Awaited {
    pairing: Option<Pairing>,
    result: Option<StepResult>,
}

pub(crate) struct Counts {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    env: Env,
    /// Aligns the monotonic clock with the wall clock at startup, so that all nodes' intervals begin together.
    clock_offset_ms: u64,
    /// The companions of recent tickets.
    pub(in crate::health) openers: Callers,
    recorder: Mutex<Recorder>,
    exporter: Mutex<Exporter>,
    trials: Mutex<TrialLedger>,
    /// The endings that this node has counted.
    counted: Mutex<RecentKeys<REPEAT_MS>>,
    /// By ticket, or by session for a handoff.
    awaited: Mutex<Deadlines<(Step, u128), Awaited>>,
    /// The approvals that gateways have refused and that no scan has claimed yet, by account or address.
    refused_approvals: Mutex<Deadlines<u32, u64>>,
    /// The sessions that have renewed a token here within [`REPEAT_MS`].
    renewed: Mutex<RecentKeys<REPEAT_MS>>,
    /// When each run of retryable errors outside a pairing began.
    retries: Mutex<RecentKeys<REPEAT_MS>>,
}

impl Counts {
    pub(in crate::health) fn new(shards: &Arc<dyn Shards>, env: &Env) -> Self {
        Self {
            shards: Arc::downgrade(shards),
            env: env.clone(),
            clock_offset_ms: env.clock.wall_ms().saturating_sub(env.clock.monotonic_ms()),
            openers: Callers::default(),
            recorder: Mutex::default(),
            exporter: Mutex::default(),
            trials: Mutex::default(),
            retries: Mutex::default(),
            counted: Mutex::default(),
            renewed: Mutex::default(),
            awaited: Mutex::default(),
            refused_approvals: Mutex::default(),
        }
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.env.clock.monotonic_ms().saturating_add(self.clock_offset_ms)
    }

    /// Counts steps of one pairing.
    pub(in crate::health) fn count(&self, origin: &Origin, results: &[(Step, StepResult)]) {
        let Some(pairing) = self.describe(origin) else { return };
        results.iter().for_each(|&(step, result)| self.record(self.now_ms(), &pairing, step, result));
    }

    /// `None` for the probe.
    fn describe(&self, origin: &Origin) -> Option<Pairing> {
        let approver = origin.approver.as_ref();
        if origin.platform == PROBE_PLATFORM || approver.is_some_and(|app| app.platform == PROBE_PLATFORM) {
            return None;
        }
        let map = self.shards.upgrade()?.map();
        let region =
            |index: u32| map.regions.get(index as usize).map_or(labels::UNKNOWN, |region| region.name.as_str());
        let policy = origin.policy_version.to_string();
        let pairs = [
            (labels::APP_VERSION, Some(origin.app_version.as_str())),
            (labels::APPROVER_APP_VERSION, approver.map(|app| &*app.version)),
            (labels::PLATFORM, Some(&origin.platform)),
            (labels::APPROVER_PLATFORM, approver.map(|app| &*app.platform)),
            (labels::REGION, Some(region(origin.region))),
            (labels::HOME_REGION, origin.home.map(region)),
            (labels::POLICY_VERSION, Some(&policy)),
            (labels::COHORT, origin.arm.map(|arm| if arm.is_candidate { labels::CANDIDATE } else { labels::CONTROL })),
            (labels::METHOD, origin.is_code.then_some("code")),
        ];
        let mut labels: Labels = pairs.into_iter().filter_map(|(dimension, value)| Some((dimension, value?))).collect();
        if let Some(opener) = TicketId::from_slice(&origin.ticket).and_then(|id| self.openers.get(&id.0)) {
            labels.append(&opener.labels);
        }
        labels.append(&origin.labels);
        Some(Pairing { labels, attempt: Attempt::new(&origin.sources, &origin.ticket), arm: origin.arm })
    }

    fn record(&self, at_ms: u64, Pairing { labels, attempt, arm }: &Pairing, step: Step, result: StepResult) {
        self.exporter.lock().export(labels, step, result);
        self.recorder.lock().record(at_ms, labels, step, result, attempt);
        if let Some(Arm { rollout, stage, is_candidate }) = *arm {
            let platform = labels.get(labels::PLATFORM).unwrap_or_default();
            self.trials.lock().record((rollout, stage, is_candidate), platform, step, result, attempt);
        }
    }

    /// Starts to wait for the answer to a scan.
    pub(super) fn expect_answer(&self, ticket: TicketId, ttl_ms: u64) {
        let due_ms = self.now_ms() + ttl_ms.min(ANSWER_DEADLINE_MS);
        self.awaited.lock().insert(answer_key(ticket), due_ms, Awaited::default());
    }

    pub(super) fn describe_scan(&self, ticket: TicketId, origin: &Origin) {
        let pairing = self.describe(origin);
        if let Some(awaited) = self.awaited.lock().get_mut(&answer_key(ticket)) {
            awaited.pairing = pairing;
        }
    }

    /// Does nothing unless this node waits for the answer.
    pub(super) fn count_answer(&self, ticket: TicketId, result: StepResult) {
        if let Some(awaited) = self.awaited.lock().get_mut(&answer_key(ticket)) {
            awaited.result.get_or_insert(result);
        }
    }

    /// Counts a handoff that has begun as late as one that has not.
    pub(super) fn count_handoff_start(&self, origin: &Origin, session: u128) {
        let awaited = Awaited { pairing: self.describe(origin), result: Some(StepResult::Succeeded(None)) };
        self.awaited.lock().insert((Step::HistoryStart, session), self.now_ms() + HANDOFF_FIRST_HEARTBEAT_MS, awaited);
    }

    /// Counts the attempts whose deadline has passed.
    pub(crate) fn count_due(&self) {
        let now_ms = self.now_ms();
        while let Some((due_ms, (step, _), Awaited { pairing, result })) = { self.awaited.lock().take_due(now_ms) } {
            let Some(pairing) = pairing else { continue };
            let result = result.or_else(|| self.claim_refused_approval(&pairing.attempt));
            self.record(due_ms, &pairing, step, result.unwrap_or(StepResult::Lost(LossReason::NoAnswer)));
        }
        while self.refused_approvals.lock().take_due(now_ms).is_some() {}
    }

    /// A gateway knows the user of an approval that it refuses, but not the ticket.
    pub(in crate::health) fn note_refused_approvals(&self, by_user: &BTreeMap<u32, u64>) {
        let mut refused = self.refused_approvals.lock();
        for (user, count) in by_user {
            let count = refused.remove(user).unwrap_or_default().saturating_add(*count);
            refused.insert(*user, self.now_ms() + ANSWER_DEADLINE_MS, count);
        }
    }

    /// A refused approval is still an answer.
    fn claim_refused_approval(&self, scan: &Attempt) -> Option<StepResult> {
        let mut refused = self.refused_approvals.lock();
        scan.sources().find_map(|user| {
            let count = refused.get_mut(&user)?;
            *count = count.checked_sub(1)?;
            Some(StepResult::Succeeded(None))
        })
    }

    /// Counts a step that is not part of a pairing.
    pub(in crate::health) fn count_step(&self, labels: &Labels, step: Step, result: StepResult, sources: &[u32]) {
        self.recorder.lock().record(self.now_ms(), labels, step, result, &Attempt::new(sources, &[]));
    }

    /// Only the node that served an approval knows how long it took, and that node does not know the companion.
    pub(super) fn count_approval_time(&self, caller: &Caller, ms: u64) {
        if let Some(app) = caller.app.as_ref().filter(|app| app.platform != PROBE_PLATFORM) {
            let mut labels = Labels::from_iter([(labels::APPROVER_PLATFORM, app.platform.as_str())]);
            labels.append(&caller.labels);
            self.count_step(&labels, Step::Approve, StepResult::Took(ms), &[]);
        }
    }

    /// Notes a retryable error, and returns whether its retries have outlasted the grace period.
    pub(super) fn has_lasted(&self, key: u64) -> bool {
        let now_ms = self.now_ms();
        let mut retries = self.retries.lock();
        retries.insert(now_ms, key);
        retries.inserted_ms(now_ms, key).is_some_and(|since_ms| now_ms >= since_ms + RETRY_GRACE_MS)
    }

    pub(super) fn is_first_renewal(&self, session: u64) -> bool {
        self.renewed.lock().insert(self.now_ms(), session)
    }

    /// Counts an ending unless it repeats a recent one.
    pub(in crate::health) fn count_ending(&self, ending: &Ending) {
        let reason = PbReason::try_from(ending.reason).ok().and_then(|it| Reason::from_name(it.as_str_name()));
        let (Ok(stage), Some(reason)) = (pb::Stage::try_from(ending.stage), reason) else {
            return;
        };
        let key = repeat_key(ending.attempt, ending.is_declined.then_some(ending.reason), ending.origin.arm);
        let stage = Stage::from(stage);
        // A refused approval is still an answer.
        if let Some(ticket) = TicketId::from_slice(&ending.origin.ticket).filter(|_| stage >= Stage::Approve) {
            self.count_answer(ticket, StepResult::Succeeded(None));
        }
        // A ticket that its companion cancels was either never scanned, or is a scan without an answer.
        let is_by_companion =
            reason == Reason::TicketCancelled && (stage != Stage::Scan || ending.origin.sources.is_empty());
        let is_new = !is_by_companion && self.counted.lock().insert(self.now_ms(), key);
        if is_new {
            let reason = if ending.is_declined { LossReason::Declined(reason) } else { LossReason::Refused(reason) };
            self.count(&ending.origin, &[(Step::of_stage(stage), StepResult::Lost(reason))]);
        }
    }

    /// See [`Recorder::record_events`].
    pub(crate) fn record_events(&self, events: Snapshot) {
        self.recorder.lock().record_events(self.now_ms(), events);
    }

    pub(crate) fn record_groups(&self, groups: Vec<UserGroup>) {
        self.recorder.lock().record_groups(self.now_ms(), groups);
    }

    pub(in crate::health) fn arm_totals(&self, arm: &Arm) -> ArmTotals {
        self.count_due();
        let ArmCounts { counts, link_sources, platforms } =
            self.trials.lock().counts((arm.rollout, arm.stage, arm.is_candidate));
        let platforms = platforms.into_iter().map(|(name, counts)| (name, counts.into())).collect();
        ArmTotals { counts: Some(counts.into()), link_sources: link_sources.0, platforms }
    }

    /// The counts of each minute that has changed since the last call.
    pub(in crate::health) fn take_changed_minutes(&self) -> Vec<Snapshot> {
        let mut recorder = self.recorder.lock();
        let minutes = recorder.take_changed_minutes();
        let windows = recorder.windows();
        drop(recorder);
        minutes.into_iter().map(|number| windows.minute(number)).collect()
    }

    pub(in crate::health) fn restore(&self, minute: Snapshot) {
        self.recorder.lock().restore(self.now_ms(), minute);
    }

    pub(in crate::health) fn snapshot(&self, window_seconds: u32) -> Snapshot {
        let now_ms = self.now_ms();
        self.count_due();
        let windows = self.recorder.lock().windows();
        windows.snapshot(now_ms, window_seconds).on_clock(self.env.clock.wall_ms())
    }
}

fn answer_key(ticket: TicketId) -> (Step, u128) {
    (Step::Answer, u128::from_be_bytes(ticket.0))
}

pub(in crate::health) fn origin(
    region: RegionIndex,
    device: &Device,
    policy_version: u64,
    trial: Option<Trial>,
) -> Origin {
    Origin {
        region: region.0.into(),
        platform: device.platform.clone(),
        app_version: device.app_version.clone(),
        policy_version,
        arm: trial.map(|Trial { rollout, stage, is_candidate }| Arm { rollout, stage: stage.into(), is_candidate }),
        ..Origin::default()
    }
}

pub(in crate::health) fn ticket_origin(id: &TicketId, device: &Device, terms: Option<&TicketTerms>) -> Origin {
    let policy_version = terms.map_or(0, |terms| terms.policy_version);
    Origin { ticket: id.0.into(), ..origin(id.region(), device, policy_version, terms.and_then(|terms| terms.trial)) }
}

/// `is_candidate` is `None` outside a rollout.
pub(crate) fn cohort(is_candidate: Option<bool>) -> Cohort {
    is_candidate.map_or(Cohort::None, |is_candidate| if is_candidate { Cohort::Candidate } else { Cohort::Control })
}
