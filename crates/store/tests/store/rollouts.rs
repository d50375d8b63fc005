//! Round-trip and golden tests for rollouts and incidents.

use kindred_core::cluster::registry::{Registry, RegistryStep};
use kindred_core::id::{AccountId, RegionIndex, RequestId};
use kindred_core::linking::{LinkingPolicy, LinkingStep, Plan, RolloutAction, Stage, StepContext};
use kindred_core::model::StepUp;
use kindred_core::state::{Key, Record};
use kindred_core::state_machine::command::Command;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_store::codec;

use crate::support::{Golden, check_answer, check_entry, check_query, check_record, entry_of};

/// A valid sequence with every kind of step and event.
fn steps() -> Vec<LinkingStep> {
    let request = |n| RequestId([n; 16]);
    let wide = Stage { percent: 50, bake_ms: 1_000, ..Stage::default() };
    let narrow = Stage {
        regions: vec![RegionIndex(0), RegionIndex(2)],
        platforms: vec!["web".into()],
        min_app_version: Some("2.9".into()),
        max_app_version: Some("3".into()),
        min_attempts: 40,
        ..wide.clone()
    };
    let policy = LinkingPolicy {
        allows_code: false,
        min_app_versions: [("web".into(), "2.10".into())].into(),
        step_up: StepUp::DifferentContext,
        companions_max: Some(3),
        ..LinkingPolicy::default()
    };
    let first = Plan { policy, stages: vec![narrow, wide.clone()], expected_reasons: vec!["CLIENT_OUTDATED".into()] };
    let policy = LinkingPolicy { step_up: StepUp::Always, ..LinkingPolicy::default() };
    let second = Plan { policy, stages: vec![wide], ..Plan::default() };
    let change = |n, action| LinkingStep::Change { request: request(n), rollout: 1, action, note: "why".into() };
    let open = |n, region| LinkingStep::OpenIncident {
        request: request(n),
        region,
        message: "slow".into(),
        tickets_per_second: 50,
    };
    vec![
        LinkingStep::Start { request: request(1), plan: Box::new(first) },
        change(2, RolloutAction::Halt),
        change(3, RolloutAction::Resume),
        LinkingStep::Advance { rollout: 1, stage: 0, note: "ok".into() },
        LinkingStep::Advance { rollout: 1, stage: 1, note: "ok".into() },
        LinkingStep::Start { request: request(4), plan: Box::new(second) },
        LinkingStep::Abort { rollout: 2, stage: 0, note: "bad".into() },
        change(5, RolloutAction::RollBack),
        open(6, None),
        open(7, Some(RegionIndex(0))),
        LinkingStep::CloseIncident { request: request(8), id: 1, note: "fixed".into() },
    ]
}

#[test]
fn round_trips_and_matches_golden_file() {
    let mut registry = Registry::default();
    let mut golden = Golden::default();
    for (n, step) in (0..).zip(steps()) {
        // An anonymous operator has an empty name, which must not be read as none.
        let operator = (!step.is_automatic()).then_some(if n == 0 { "ann" } else { "" });
        let step = RegistryStep::Linking(step);
        registry = registry.after_in(&step, &StepContext { operator, now_ms: n * 1_000, wall_ms: n }).unwrap();
        check_record(&Key::Registry, Record::Registry(registry.clone()));
        let entry = entry_of(Command::Registry(step));
        golden.add(&format!("entry.{n}"), &codec::encode_entry(&entry));
        check_entry(entry);
    }
    golden.add("record", &codec::encode_record(&Record::Registry(registry)));
    golden.check(include_str!("golden_rollouts.txt"));
}

#[test]
fn stored_reply_query_round_trips() {
    check_query(Query::HasReply(AccountId::new(b"ann").unwrap(), RequestId([1; 16])));
    [true, false].map(Answer::HasReply).into_iter().for_each(check_answer);
}
