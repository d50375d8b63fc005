//! Records a world's attempts as a node does, step by step.

use kindred_health::funnel::Segment;
use kindred_health::history::History;
use kindred_health::recorder::Recorder;
use kindred_health::snapshot::{Baseline, Cohort, Snapshot, Stage};
use kindred_health::sources;
use kindred_health::steps::{Attempt, Labels, LossReason, Step, StepResult};
use kindred_wire::pb::status::v1 as pb;
use rand::RngExt as _;
use rand::rngs::StdRng;

use crate::world::World;

pub const NODE: &str = "a";
const NOW_MS: u64 = 1_800_000_000_000;

pub fn lost(reason: &str) -> StepResult {
    StepResult::Lost(LossReason::from_name(reason).unwrap_or_else(|| panic!("{reason}")))
}

/// Adds successes in one batch, as a gateway's report does. One by one they would take most of the tests' time.
pub fn record_batch(recorder: &mut Recorder, now_ms: u64, labels: &Labels, steps: Vec<pb::StepCount>) {
    recorder.record_groups(now_ms, vec![pb::UserGroup { labels: labels.as_str().into(), steps }.into()]);
}

pub fn successes(step: Step, succeeded: u64) -> pb::StepCount {
    pb::StepCount { step: pb::Step::from(step).into(), succeeded, ..Default::default() }
}

/// Each loss is of another user. Without `rng` the users are only numbers, which is all that the history keeps.
pub fn record(recorder: &mut Recorder, now_ms: u64, segments: &[Segment], mut rng: Option<&mut StdRng>) {
    for it in segments {
        let [before_scan, after_scan] = labels(it);
        let unanswered: u64 = it.unfinished.iter().map(|reason| reason.count).sum();
        let later = [
            (Step::Scan, it.scanned),
            (Step::Answer, it.scans_due - unanswered),
            (Step::Approve, it.approved),
            (Step::Link, it.linked),
            (Step::HistoryStart, it.history_begun),
            (Step::History, it.history_complete),
            (Step::StayLinked, it.linked),
        ];
        record_batch(recorder, now_ms, &before_scan, vec![successes(Step::Open, it.opened)]);
        record_batch(recorder, now_ms, &after_scan, later.map(|(step, count)| successes(step, count)).into());
        let failures = it.failures.iter().map(|it| (Step::of_stage(it.stage), it.reason.as_str(), it.count));
        for (step, reason, count) in failures.chain([(Step::Answer, "NO_ANSWER", unanswered)]).filter(|it| it.2 > 0) {
            let labels = if step.stage() == Some(Stage::Open) { &before_scan } else { &after_scan };
            let Some(rng) = rng.as_mut() else {
                let losses = vec![pb::Loss { reason: reason.into(), count, other_users: count, ..Default::default() }];
                record_batch(recorder, now_ms, labels, vec![pb::StepCount { losses, ..successes(step, 0) }]);
                continue;
            };
            let result = lost(reason);
            for _ in 0..count {
                let sources = [sources::address(rng.random()), sources::account(rng.random())];
                recorder.record(
                    now_ms,
                    labels,
                    step,
                    result,
                    &Attempt::new(&sources[..1 + usize::from(step != Step::Open)], &[]),
                );
            }
        }
    }
}

fn labels(it: &Segment) -> [Labels; 2] {
    let or = |text: &'_ String, default: &'_ str| if text.is_empty() { default.to_owned() } else { text.clone() };
    let policy = it.policy_version.to_string();
    let mut labels = Labels::from_iter([
        ("app_version", it.app_version.as_str()),
        ("platform", &it.platform),
        ("region", &it.region),
        ("policy_version", &policy),
    ]);
    if it.cohort != Cohort::None {
        labels.push("cohort", if it.cohort == Cohort::Candidate { "candidate" } else { "control" });
    }
    let before_scan = labels.clone();
    labels.push("approver_app_version", &or(&it.approver_app_version, "8.0.0"));
    labels.push("approver_platform", &or(&it.approver_platform, "ios"));
    labels.push("home_region", &or(&it.home_region, &it.region));
    [before_scan, labels]
}

/// The five minutes in which these attempts were made.
pub fn snapshot(rng: &mut StdRng, segments: &[Segment]) -> Snapshot {
    let mut recorder = Recorder::default();
    record(&mut recorder, NOW_MS, segments, Some(rng));
    recorder.windows().snapshot(NOW_MS, 300)
}

/// A healthy day of that traffic, as its record in the history gives it, and the attempts that it had.
pub fn baseline(rng: &mut StdRng, world: &World, attempts: u64) -> (Baseline, Vec<Segment>) {
    let (mut recorder, mut history) = <(Recorder, History)>::default();
    let segments = world.observe(rng, attempts * 288, &[]);
    record(&mut recorder, NOW_MS, &segments, None);
    history.save(NODE, &recorder.windows().minute(NOW_MS / 60_000));
    (history.baseline(NODE, NOW_MS + 2 * 86_400_000, None), segments)
}
