//! One node's counts, and the Prometheus metrics that mirror them.

use std::sync::{Arc, Weak};

use futures::FutureExt as _;
use kindred_core::env::Env;
use kindred_core::id::{RegionIndex, ShardId, TicketId};
use kindred_core::linking::terms::{TicketTerms, Trial};
use kindred_core::model::{Device, Ticket};
use kindred_core::state_machine::events::Event;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_health::limits::{REPEAT_MS, RETRY_GRACE_MS};
use kindred_health::recorder::retries::RecentKeys;
use kindred_health::recorder::{Observation, Recorder, SegmentKey, UNKNOWN, common_platform};
use kindred_health::snapshot::{Cohort, Stage};
use kindred_health::trials::TrialLedger;
use kindred_wire::pb::error::v1::Reason;
use kindred_wire::pb::status::v1 as pb;
use kindred_wire::routing::health::{Arm, ArmTotals, Ending, HealthObserver, HealthReply, HealthRequest, Origin};
use kindred_wire::shards::{Consistency, Shards};
use parking_lot::Mutex;

use super::cluster::SnapshotCache;
use super::diagnoses::DiagnosisCache;
use super::endings::{Queue, repeat_key};
use crate::metrics;

/// How long a pairing's progress is remembered: the grace period of an error before it, and the delay of a flush.
const PROGRESS_KEPT_MS: u64 = RETRY_GRACE_MS + 3_000;

pub(crate) struct Monitor {
    pub(super) this: Weak<Self>,
    /// Weak, because the shards hold this monitor as their observer.
    pub(super) shards: Weak<dyn Shards>,
    env: Env,
    /// Aligns the monotonic clock with the wall clock at startup, so that all nodes' intervals begin together.
    clock_offset_ms: u64,
    recorder: Mutex<Recorder>,
    trials: Mutex<TrialLedger>,
    /// The endings that this node has counted.
    counted: Mutex<RecentKeys>,
    /// The steps that this node has recently proposed, for the nodes that lack their shards.
    pub(super) progress: Mutex<RecentKeys>,
    pub(super) queue: Mutex<Queue>,
    pub(super) cache: SnapshotCache,
    pub(super) diagnoses: DiagnosisCache,
}

impl Monitor {
    /// Creates the monitor and makes it the observer of `shards`.
    pub(crate) fn start(shards: &Arc<dyn Shards>, env: &Env) -> Arc<Self> {
        let monitor = Arc::new_cyclic(|this| Self {
            this: this.clone(),
            shards: Arc::downgrade(shards),
            env: env.clone(),
            clock_offset_ms: env.clock.wall_ms().saturating_sub(env.clock.monotonic_ms()),
            recorder: Mutex::default(),
            trials: Mutex::default(),
            counted: Mutex::new(RecentKeys::new(REPEAT_MS)),
            progress: Mutex::new(RecentKeys::new(PROGRESS_KEPT_MS)),
            queue: Mutex::default(),
            cache: SnapshotCache::default(),
            diagnoses: DiagnosisCache::default(),
        });
        shards.set_observer(monitor.clone());
        monitor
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

    /// Queries the local replica. Returns `None` unless the answer is immediately available.
    pub(super) fn read_local(&self, shard: ShardId, query: Query) -> Option<Answer> {
        let shards = self.shards.upgrade().filter(|shards| shards.has_replica(shard))?;
        let read = shards.query(shard, query, Consistency::Local).now_or_never()?;
        Some(read.ok()?.answer)
    }

    pub(super) fn local_ticket(&self, id: &TicketId) -> Option<Ticket> {
        let shard = self.shards.upgrade()?.map().ticket(id)?;
        match self.read_local(shard, Query::Ticket(*id))? {
            Answer::Ticket(answer) => Some(answer?.ticket.as_ref().clone()),
            _ => None,
        }
    }

    /// Whether reading the ticket takes a request to another node.
    pub(super) fn is_remote(&self, id: &TicketId) -> bool {
        self.shards.upgrade().is_some_and(|shards| shards.map().ticket(id).is_some_and(|it| !shards.has_replica(it)))
    }

    fn arm_totals(&self, arm: &Arm) -> ArmTotals {
        let counts = u8::try_from(arm.stage).map(|stage| self.trials.lock().counts(arm.rollout, stage));
        let counts = counts.unwrap_or_default();
        let counts = if arm.is_candidate { counts.candidate } else { counts.control };
        ArmTotals { linked: counts.linked, failures: counts.failures }
    }
}

impl HealthObserver for Monitor {
    fn applied(&self, shard: ShardId, events: &[Event], is_proposer: bool) {
        self.forget_overcome(events);
        if is_proposer {
            self.remember_progress(events);
            events.iter().for_each(|event| self.count_event(shard, event));
        }
    }

    fn answer(&self, request: HealthRequest) -> HealthReply {
        request.endings.iter().for_each(|ending| self.count_ending(ending));
        let snapshot = (request.window_seconds > 0).then(|| {
            let windows = self.recorder.lock().windows();
            windows.snapshot(self.now_ms(), request.window_seconds).into()
        });
        let overcome = request.held.iter().filter(|held| self.has_progressed(held)).map(|held| held.attempt).collect();
        HealthReply { snapshot, arms: request.arms.iter().map(|arm| self.arm_totals(arm)).collect(), overcome }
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
