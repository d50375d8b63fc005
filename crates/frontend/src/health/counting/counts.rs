//! One node's counts.

use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, TicketId};
use kindred_core::limits::CODE_TICKET_TTL_MS;
use kindred_core::model::{Device, TicketTerms, Trial};
use kindred_health::faults::Fault;
use kindred_health::guardrail::{ArmCounts, TrialLedger};
use kindred_health::limits::{REPEAT_MS, RETRY_GRACE_MS};
use kindred_health::recorder::retries::{LatestValues, RecentKeys};
use kindred_health::recorder::{Observation, Recorder, SegmentKey, UNKNOWN};
use kindred_health::snapshot::{Anomaly, Cohort, Marker, OperatorAction, SessionCount, Snapshot, Stage};
use kindred_health::steps::{Attempt, Labels, Step, StepResult, UserGroup, labels};
use kindred_wire::labels::PROBE_PLATFORM;
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::routing::health::{Arm, ArmTotals, Ending, HealthRequest, Origin};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;

use super::callers::{Caller, Callers};
use super::endings::repeat_key;
use super::export::Exporter;
use crate::metrics;

pub(crate) struct Counts {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    env: Env,
    /// Aligns the monotonic clock with the wall clock at startup, so that all nodes' intervals begin together.
    clock_offset_ms: u64,
    /// The companions of recent tickets.
    pub(in crate::health) openers: Arc<Callers>,
    recorder: Mutex<Recorder>,
    exporter: Mutex<Exporter>,
    trials: Mutex<TrialLedger>,
    /// The endings that this node has counted.
    counted: Mutex<RecentKeys>,
    /// The scans that this node has counted, until after their deadlines.
    own_scans: Mutex<RecentKeys>,
    /// The sessions that have renewed a token here within [`REPEAT_MS`].
    renewed: Mutex<RecentKeys>,
    /// When each run of retryable errors outside a pairing began.
    retries: Mutex<LatestValues<u64, u64>>,
}

impl Counts {
    pub(in crate::health) fn new(shards: &Arc<dyn Shards>, env: &Env) -> Self {
        Self {
            shards: Arc::downgrade(shards),
            env: env.clone(),
            clock_offset_ms: env.clock.wall_ms().saturating_sub(env.clock.monotonic_ms()),
            openers: Arc::new(Callers::new(shards, |openers| HealthRequest { openers, ..Default::default() })),
            recorder: Mutex::default(),
            exporter: Mutex::default(),
            trials: Mutex::default(),
            retries: Mutex::default(),
            counted: Mutex::new(RecentKeys::new(REPEAT_MS)),
            renewed: Mutex::new(RecentKeys::new(REPEAT_MS)),
            own_scans: Mutex::new(RecentKeys::new(2 * CODE_TICKET_TTL_MS)),
        }
    }

    pub(in crate::health) fn now_ms(&self) -> u64 {
        self.env.clock.monotonic_ms().saturating_add(self.clock_offset_ms)
    }

    pub(in crate::health) fn count(&self, origin: &Origin, observations: &[Observation]) {
        self.count_after(0, origin, observations);
    }

    /// Counts in the windows as if it happened `delay_ms` from now. The metrics change at once.
    pub(in crate::health) fn count_after(&self, delay_ms: u64, origin: &Origin, observations: &[Observation]) {
        if origin.platform == PROBE_PLATFORM
            || origin.approver.as_ref().is_some_and(|app| app.platform == PROBE_PLATFORM)
        {
            return;
        }
        let Some(map) = self.shards.upgrade().map(|shards| shards.map()) else { return };
        let region = |index: u32| map.regions.get(index as usize).map_or(UNKNOWN, |region| region.name.as_str());
        let app = (&*origin.platform, &*origin.app_version);
        let cohort = cohort(origin.arm.map(|arm| arm.is_candidate));
        let approver = origin.approver.as_ref().map(|app| (&*app.platform, &*app.version));
        let key = SegmentKey::new(region(origin.region), app, origin.policy_version, cohort)
            .with_approver(origin.home.map_or("", region), approver);
        let now_ms = self.now_ms();
        let has_step = observations.iter().any(|observation| matches!(observation, Observation::Step(..)));
        let opener = TicketId::from_slice(&origin.ticket).filter(|_| has_step).and_then(|id| self.openers.get(&id.0));
        let details = [opener.as_ref().map_or("", |opener| &opener.labels), &origin.labels];
        let attempt = Attempt::new(&origin.sources, &origin.ticket);
        self.recorder.lock().record_pairing(now_ms, delay_ms, &key, observations, &attempt, details);
        observations.iter().for_each(|observation| self.exporter.lock().export(&key, *observation));
        if let Some(Arm { rollout, stage, is_candidate }) = origin.arm {
            let arm = ((rollout, stage, is_candidate), app.0);
            self.trials.lock().record(now_ms, delay_ms, arm, observations, &origin.sources);
        }
    }

    /// Counts a step that is not part of a pairing.
    pub(in crate::health) fn count_step(&self, labels: &Labels, step: Step, result: StepResult, sources: &[u32]) {
        self.recorder.lock().record_step(self.now_ms(), labels, step, result, &Attempt::new(sources, &[]));
    }

    /// Only the node that served an approval knows how long it took, and that node does not know the companion.
    pub(super) fn count_approval_time(&self, caller: &Caller, ms: u64) {
        if let Some(app) = caller.app.as_ref().filter(|app| app.platform != PROBE_PLATFORM) {
            let mut labels = Labels::from_iter([(labels::APPROVER_PLATFORM, app.platform.as_str())]);
            labels.append(&caller.labels);
            self.count_step(&labels, Step::Approve, StepResult::Took(ms), &[]);
        }
    }

    pub(super) fn count_answer(&self, ticket: TicketId, result: StepResult) {
        self.recorder.lock().record_answer(ticket.0, result);
    }

    /// Notes a retryable error, and returns whether its retries have outlasted the grace period.
    pub(super) fn has_lasted(&self, key: u64) -> bool {
        let now_ms = self.now_ms();
        let mut retries = self.retries.lock();
        let since_ms = retries.get(&key).copied().filter(|since_ms| now_ms < since_ms + REPEAT_MS).unwrap_or(now_ms);
        retries.insert(key, since_ms);
        now_ms >= since_ms + RETRY_GRACE_MS
    }

    /// Returns false for a repeat within [`REPEAT_MS`].
    pub(in crate::health) fn is_first_lately(&self, key: u64) -> bool {
        self.counted.lock().insert(self.now_ms(), key)
    }

    pub(super) fn is_first_renewal(&self, session: u64) -> bool {
        self.renewed.lock().insert(self.now_ms(), session)
    }

    pub(in crate::health) fn add_own_scan(&self, ticket: TicketId, ttl_ms: u64) {
        let now_ms = self.now_ms();
        self.own_scans.lock().insert(now_ms, scan_key(ticket));
        self.recorder.lock().expect_answer(now_ms, ticket.0, ttl_ms);
    }

    pub(in crate::health) fn is_own_scan(&self, ticket: TicketId) -> bool {
        self.own_scans.lock().contains(self.now_ms(), scan_key(ticket))
    }

    /// Counts an ending unless it repeats a recent one.
    pub(in crate::health) fn count_ending(&self, ending: &Ending) {
        let (Ok(stage), Ok(reason)) = (pb::Stage::try_from(ending.stage), Reason::try_from(ending.reason)) else {
            return;
        };
        let key = repeat_key(ending.attempt, ending.is_declined.then_some(ending.reason), ending.origin.arm);
        let stage = Stage::from(stage);
        // A refused approval is still an answer.
        if let Some(ticket) = TicketId::from_slice(&ending.origin.ticket).filter(|_| stage >= Stage::Approve) {
            self.count_answer(ticket, StepResult::Succeeded(None));
        }
        if self.is_first_lately(key) {
            let ended = if ending.is_declined { Observation::Declined } else { Observation::Failed };
            let name = reason.as_str_name();
            let lost = Observation::Step(Step::of_stage(stage), StepResult::Lost(name));
            let is_by_scanner = stage == Stage::Scan && !ending.origin.sources.is_empty();
            match reason {
                // The funnel has this ticket already.
                Reason::TicketCancelled if is_by_scanner => self.count(&ending.origin, &[lost]),
                // The ticket was either never scanned, or is a scan without an answer.
                Reason::TicketCancelled => self.count(&ending.origin, &[ended(stage, name)]),
                _ => self.count(&ending.origin, &[ended(stage, name), lost]),
            }
        }
    }

    pub(in crate::health) fn count_sign_out(&self, reason: &'static str) {
        self.recorder.lock().record_sign_out(self.now_ms(), reason);
        ::metrics::counter!(metrics::SIGN_OUTS, "reason" => reason).increment(1);
    }

    pub(in crate::health) fn count_session(&self, count: SessionCount) {
        self.recorder.lock().record_session(self.now_ms(), count);
    }

    pub(crate) fn record_anomaly(&self, anomaly: &Anomaly) {
        self.recorder.lock().record_anomaly(self.now_ms(), anomaly);
    }

    pub(crate) fn record_fault(&self, fault: &Fault) {
        self.recorder.lock().record_fault(self.now_ms(), fault);
    }

    pub(crate) fn record_marker(&self, marker: &Marker) {
        self.recorder.lock().record_marker(self.now_ms(), marker);
    }

    pub(crate) fn record_groups(&self, groups: Vec<UserGroup>) {
        self.recorder.lock().record_groups(self.now_ms(), groups);
    }

    pub(in crate::health) fn record_action(&self, action: OperatorAction) {
        let wall_ms = self.now_ms();
        self.recorder.lock().record_action(wall_ms, &OperatorAction { wall_ms, ..action });
    }

    pub(in crate::health) fn arm_totals(&self, arm: &Arm) -> ArmTotals {
        let ArmCounts { counts, link_sources, platforms } =
            self.trials.lock().counts(self.now_ms(), (arm.rollout, arm.stage, arm.is_candidate));
        let platforms = platforms.into_iter().map(|(name, counts)| (name, counts.into())).collect();
        ArmTotals { counts: Some(counts.into()), link_sources: link_sources.0, platforms }
    }

    /// The counts of each minute that has changed since the last call.
    pub(in crate::health) fn take_changed_minutes(&self) -> Vec<Snapshot> {
        let mut recorder = self.recorder.lock();
        let minutes = recorder.take_changed_minutes(self.now_ms());
        let windows = recorder.windows();
        drop(recorder);
        minutes.into_iter().map(|number| windows.minute(number)).collect()
    }

    pub(in crate::health) fn restore(&self, minute: &Snapshot) {
        self.recorder.lock().restore(self.now_ms(), minute);
    }

    pub(in crate::health) fn snapshot(&self, window_seconds: u32) -> Snapshot {
        let now_ms = self.now_ms();
        self.recorder.lock().count_due_answers(now_ms);
        let windows = self.recorder.lock().windows();
        Snapshot { taken_at_ms: now_ms, ..windows.snapshot(now_ms, window_seconds) }.on_clock(self.env.clock.wall_ms())
    }
}

/// The end of a ticket's id is a hash.
fn scan_key(ticket: TicketId) -> u64 {
    u128::from_be_bytes(ticket.0) as u64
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
