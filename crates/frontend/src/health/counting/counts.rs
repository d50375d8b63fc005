//! One node's counts, and the Prometheus metrics that mirror them.

use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, TicketId};
use kindred_core::limits::CODE_TICKET_TTL_MS;
use kindred_core::linking::terms::{TicketTerms, Trial};
use kindred_core::model::Device;
use kindred_health::guardrail::{ArmCounts, TrialLedger};
use kindred_health::limits::REPEAT_MS;
use kindred_health::outcome::Outcome;
use kindred_health::recorder::retries::RecentKeys;
use kindred_health::recorder::{Observation, Recorder, SegmentKey, UNKNOWN, common_platform};
use kindred_health::snapshot::{Anomaly, Cohort, OperatorAction, SessionCount, Snapshot, Stage};
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::routing::health::{Arm, ArmTotals, Ending, Origin};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;

use super::endings::repeat_key;
use crate::metrics;

pub(crate) struct Counts {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    env: Env,
    /// Aligns the monotonic clock with the wall clock at startup, so that all nodes' intervals begin together.
    clock_offset_ms: u64,
    recorder: Mutex<Recorder>,
    trials: Mutex<TrialLedger>,
    /// The endings that this node has counted.
    counted: Mutex<RecentKeys>,
    /// The scans that this node has counted, until after their deadlines.
    own_scans: Mutex<RecentKeys>,
}

impl Counts {
    pub(in crate::health) fn new(shards: &Arc<dyn Shards>, env: &Env) -> Self {
        Self {
            shards: Arc::downgrade(shards),
            env: env.clone(),
            clock_offset_ms: env.clock.wall_ms().saturating_sub(env.clock.monotonic_ms()),
            recorder: Mutex::default(),
            trials: Mutex::default(),
            counted: Mutex::new(RecentKeys::new(REPEAT_MS)),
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
        let Some(map) = self.shards.upgrade().map(|shards| shards.map()) else { return };
        let region = |index: u32| map.regions.get(index as usize).map_or(UNKNOWN, |region| region.name.as_str());
        let app = (&*origin.platform, &*origin.app_version);
        let cohort = cohort(origin.arm.map(|arm| arm.is_candidate));
        let approver = origin.approver.as_ref().map(|app| (&*app.platform, &*app.version));
        let key = SegmentKey::new(region(origin.region), app, origin.policy_version, cohort)
            .with_approver(origin.home.map_or("", region), approver);
        let now_ms = self.now_ms();
        self.recorder.lock().record_after(now_ms, delay_ms, &key, observations, &origin.sources);
        observations.iter().for_each(|observation| export(&key, *observation));
        if let Some(Arm { rollout, stage, is_candidate }) = origin.arm {
            let arm = ((rollout, stage, is_candidate), app.0);
            self.trials.lock().record(now_ms, delay_ms, arm, observations, &origin.sources);
        }
    }

    /// Returns false for a repeat within [`REPEAT_MS`].
    pub(in crate::health) fn is_first_lately(&self, key: u64) -> bool {
        self.counted.lock().insert(self.now_ms(), key)
    }

    pub(in crate::health) fn add_own_scan(&self, key: u64) {
        self.own_scans.lock().insert(self.now_ms(), key);
    }

    pub(in crate::health) fn is_own_scan(&self, key: u64) -> bool {
        self.own_scans.lock().contains(self.now_ms(), key)
    }

    /// Counts an ending unless it repeats a recent one.
    pub(in crate::health) fn count_ending(&self, ending: &Ending) {
        let (Ok(stage), Ok(reason)) = (pb::Stage::try_from(ending.stage), Reason::try_from(ending.reason)) else {
            return;
        };
        let key = repeat_key(ending.attempt, ending.is_declined.then_some(ending.reason), ending.origin.arm);
        if self.is_first_lately(key) {
            let observation = if ending.is_declined { Observation::Declined } else { Observation::Failed };
            self.count(&ending.origin, &[observation(stage.into(), reason.as_str_name())]);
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

    pub(in crate::health) fn record_action(&self, action: OperatorAction) {
        let wall_ms = self.now_ms();
        self.recorder.lock().record_action(wall_ms, &OperatorAction { wall_ms, ..action });
    }

    pub(in crate::health) fn arm_totals(&self, arm: &Arm) -> ArmTotals {
        let ArmCounts { counts, link_sources, platforms } =
            self.trials.lock().counts(self.now_ms(), (arm.rollout, arm.stage, arm.is_candidate));
        let mut totals = ArmTotals { linked: counts.linked, link_sources: link_sources.0, ..ArmTotals::default() };
        for failure in Outcome::LinkFailed.reasons(&counts) {
            *totals.failures.entry(failure.reason.clone()).or_default() += failure.count;
        }
        let platforms = platforms.into_iter().map(|(name, counts)| (name, counts.into())).collect();
        ArmTotals { counts: Some(counts.into()), platforms, ..totals }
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
        let windows = self.recorder.lock().windows();
        windows.snapshot(self.now_ms(), window_seconds)
    }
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
    origin(id.region(), device, terms.map_or(0, |terms| terms.policy_version), terms.and_then(|terms| terms.trial))
}

/// `is_candidate` is `None` outside a rollout.
pub(crate) fn cohort(is_candidate: Option<bool>) -> Cohort {
    is_candidate.map_or(Cohort::None, |is_candidate| if is_candidate { Cohort::Candidate } else { Cohort::Control })
}

/// Updates the metrics. App versions are left out, because a series that a client invents would never go away.
fn export(key: &SegmentKey, observation: Observation) {
    let segment = |mut labels: Vec<::metrics::Label>| {
        let cohort = match key.cohort() {
            Cohort::None => "none",
            Cohort::Candidate => "candidate",
            Cohort::Control => "control",
        };
        labels.push(::metrics::Label::new("region", key.region().to_owned()));
        labels.push(::metrics::Label::new("platform", common_platform(key.platform())));
        labels.push(::metrics::Label::new("cohort", cohort));
        labels
    };
    let cause = |stage: Stage, reason: &'static str| {
        vec![::metrics::Label::new("stage", stage_name(stage)), ::metrics::Label::new("reason", reason)]
    };
    let step = |step: &'static str| (metrics::PAIRING_STEPS, segment(vec![::metrics::Label::new("step", step)]));
    let (name, labels) = match observation {
        Observation::Opened => step("opened"),
        Observation::OpenedByCode | Observation::ScanDue => return,
        Observation::Scanned => step("scanned"),
        Observation::Approved => step("approved"),
        Observation::Linked => step("linked"),
        Observation::HistoryBegun => step("history_begun"),
        Observation::HistoryComplete => step("history_complete"),
        Observation::Failed(stage, reason) => (metrics::PAIRING_FAILURES, segment(cause(stage, reason))),
        Observation::Unfinished(stage, reason) => (metrics::PAIRING_UNFINISHED, segment(cause(stage, reason))),
        Observation::Declined(stage, reason) => (metrics::PAIRING_DECLINED, cause(stage, reason)),
        Observation::Latency { stage, ms } => {
            let histogram = ::metrics::histogram!(metrics::PAIRING_STAGE_SECONDS, "stage" => stage_name(stage));
            return histogram.record(metrics::seconds(ms));
        }
    };
    ::metrics::counter!(name, labels).increment(1);
}

fn stage_name(stage: Stage) -> &'static str {
    match stage {
        Stage::Unknown => "unknown",
        Stage::Open => "open",
        Stage::Scan => "scan",
        Stage::Approve => "approve",
        Stage::Link => "link",
        Stage::History => "history",
        Stage::Session => "session",
    }
}
