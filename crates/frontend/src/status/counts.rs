//! One node's counts, and the Prometheus metrics that mirror them.

use std::sync::{Arc, Weak};

use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, TicketId};
use kindred_core::linking::terms::{TicketTerms, Trial};
use kindred_core::model::Device;
use kindred_health::limits::REPEAT_MS;
use kindred_health::recorder::retries::RecentKeys;
use kindred_health::recorder::{Observation, Recorder, SegmentKey, UNKNOWN, common_platform};
use kindred_health::snapshot::{Cohort, Snapshot, Stage};
use kindred_health::trials::TrialLedger;
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::routing::health::{Arm, ArmTotals, Ending, Origin};
use kindred_wire::shards::Shards;
use parking_lot::Mutex;

use super::endings::repeat_key;
use crate::metrics;

pub(super) struct Counts {
    /// Weak, because the shards hold the monitor as their observer.
    shards: Weak<dyn Shards>,
    env: Env,
    /// Aligns the monotonic clock with the wall clock at startup, so that all nodes' intervals begin together.
    clock_offset_ms: u64,
    recorder: Mutex<Recorder>,
    trials: Mutex<TrialLedger>,
    /// The endings that this node has counted.
    counted: Mutex<RecentKeys>,
}

impl Counts {
    pub(super) fn new(shards: &Arc<dyn Shards>, env: &Env) -> Self {
        Self {
            shards: Arc::downgrade(shards),
            env: env.clone(),
            clock_offset_ms: env.clock.wall_ms().saturating_sub(env.clock.monotonic_ms()),
            recorder: Mutex::default(),
            trials: Mutex::default(),
            counted: Mutex::new(RecentKeys::new(REPEAT_MS)),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.env.clock.monotonic_ms().saturating_add(self.clock_offset_ms)
    }

    pub(super) fn count(&self, origin: &Origin, observations: &[Observation]) {
        let Some(map) = self.shards.upgrade().map(|shards| shards.map()) else { return };
        let region = map.regions.get(origin.region as usize).map_or(UNKNOWN, |region| region.name.as_str());
        let cohort = cohort(origin.arm.map(|arm| arm.is_candidate));
        let key = SegmentKey::new(region, (&origin.platform, &origin.app_version), origin.policy_version, cohort);
        self.recorder.lock().record(self.now_ms(), &key, observations);
        for observation in observations {
            export(&key, *observation);
            let outcome = match *observation {
                Observation::Linked => Ok(()),
                Observation::Failed(stage, reason) if stage != Stage::History => Err(reason),
                _ => continue,
            };
            if let Some(arm) = origin.arm
                && let Ok(stage) = u8::try_from(arm.stage)
            {
                self.trials.lock().record(arm.rollout, stage, arm.is_candidate, outcome);
            }
        }
    }

    /// Counts an ending unless it repeats a recent one.
    pub(super) fn count_ending(&self, ending: &Ending) {
        let (Ok(stage), Ok(reason)) = (pb::Stage::try_from(ending.stage), Reason::try_from(ending.reason)) else {
            return;
        };
        let key = repeat_key(ending.attempt, ending.is_declined.then_some(ending.reason), ending.origin.arm);
        if self.counted.lock().insert(self.now_ms(), key) {
            let observation = if ending.is_declined { Observation::Declined } else { Observation::Failed };
            self.count(&ending.origin, &[observation(stage.into(), reason.as_str_name())]);
        }
    }

    pub(super) fn count_sign_out(&self, reason: &'static str) {
        self.recorder.lock().record_sign_out(self.now_ms(), reason);
        ::metrics::counter!(metrics::SIGN_OUTS, "reason" => reason).increment(1);
    }

    pub(super) fn arm_totals(&self, arm: &Arm) -> ArmTotals {
        let counts = u8::try_from(arm.stage).map(|stage| self.trials.lock().counts(arm.rollout, stage));
        let counts = counts.unwrap_or_default();
        let counts = if arm.is_candidate { counts.candidate } else { counts.control };
        ArmTotals { linked: counts.linked, failures: counts.failures }
    }

    pub(super) fn snapshot(&self, window_seconds: u32) -> Snapshot {
        let windows = self.recorder.lock().windows();
        windows.snapshot(self.now_ms(), window_seconds)
    }
}

pub(super) fn origin(region: RegionIndex, device: &Device, policy_version: u64, trial: Option<Trial>) -> Origin {
    Origin {
        region: region.0.into(),
        platform: device.platform.clone(),
        app_version: device.app_version.clone(),
        policy_version,
        arm: trial.map(|Trial { rollout, stage, is_candidate }| Arm { rollout, stage: stage.into(), is_candidate }),
    }
}

pub(super) fn ticket_origin(id: &TicketId, device: &Device, terms: Option<&TicketTerms>) -> Origin {
    origin(id.region(), device, terms.map_or(0, |terms| terms.policy_version), terms.and_then(|terms| terms.trial))
}

/// `is_candidate` is `None` outside a rollout.
pub(super) fn cohort(is_candidate: Option<bool>) -> Cohort {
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
        Observation::Scanned => step("scanned"),
        Observation::Approved => step("approved"),
        Observation::Linked => step("linked"),
        Observation::HistoryComplete => step("history_complete"),
        Observation::Failed(stage, reason) => (metrics::PAIRING_FAILURES, segment(cause(stage, reason))),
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
