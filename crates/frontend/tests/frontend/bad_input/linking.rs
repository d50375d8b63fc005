//! Requests to `kindred.admin.v1.Linking`.

use bytes::Bytes;
use kindred_core::id::{RegionIndex, RequestId};
use kindred_core::linking::limits::{STAGES_MAX, TEXT_BYTES_MAX};
use kindred_core::linking::{LinkingStep, Plan, Stage};
use kindred_wire::pb::admin::v1 as pb;
use prost::Message as _;

use super::fixture::Fixture;
use super::table::Case;

/// Also creates the rollout or incident that the request changes.
pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    let request_id = Bytes::from(vec![7; if case == Case::WrongLength { 15 } else { 16 }]);
    let is_oversized = case == Case::Oversized;
    let text = "a".repeat(TEXT_BYTES_MAX + usize::from(is_oversized));
    let region = if case == Case::UnknownRegion { "atlantis" } else { "north" }.to_owned();
    match name {
        "GetLinking" => pb::GetLinkingRequest {}.encode_to_vec(),
        "StartRollout" => {
            let stage = pb::RolloutStage { regions: vec![region], percent: 5, bake_ms: 1_000, ..Default::default() };
            let step_up = if case == Case::UnknownEnum { 99 } else { pb::StepUp::Always.into() };
            let plan = pb::RolloutPlan {
                policy: Some(pb::LinkingPolicy { step_up, ..Default::default() }),
                stages: vec![stage; STAGES_MAX + usize::from(is_oversized)],
                expected_reasons: Vec::new(),
            };
            pb::StartRolloutRequest { request_id, plan: Some(plan), dry_run: false }.encode_to_vec()
        }
        "ChangeRollout" => {
            let stages = vec![Stage { percent: 5, bake_ms: 1_000, ..Stage::default() }];
            let plan = Box::new(Plan { stages, ..Plan::default() });
            fixture.cluster.groups.change_linking(LinkingStep::Start { request: RequestId([1; 16]), plan });
            let action = if case == Case::UnknownEnum { 99 } else { pb::RolloutAction::Halt.into() };
            pb::ChangeRolloutRequest { request_id, policy_version: 1, action, note: text }.encode_to_vec()
        }
        "OpenIncident" => {
            pb::OpenIncidentRequest { request_id, region, message: text, tickets_per_second: 0 }.encode_to_vec()
        }
        "CloseIncident" | "UpdateIncident" => {
            fixture.cluster.groups.change_linking(LinkingStep::OpenIncident {
                request: RequestId([2; 16]),
                region: Some(RegionIndex(0)),
                message: "Linking is slow".into(),
                tickets_per_second: 10,
            });
            match name {
                "CloseIncident" => pb::CloseIncidentRequest { request_id, id: 1, note: text }.encode_to_vec(),
                _ => pb::UpdateIncidentRequest { request_id, id: 1, message: text }.encode_to_vec(),
            }
        }
        _ => panic!("no request builder for {name}"),
    }
}
