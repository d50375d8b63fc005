//! Requests to the services of kindred.status.v1.

use kindred_wire::convert::raw;
use kindred_wire::pb::status::v1 as pb;
use prost::Message;

use super::account::target_account;
use super::fixture::{Fixture, with_region};
use super::table::Case;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    match name {
        "GetHealth" => {
            pb::GetHealthRequest { window_seconds: if case == Case::Oversized { 3_601 } else { 60 } }.encode_to_vec()
        }
        "GetHistory" => {
            let window_seconds = if case == Case::Oversized { 8 * 86_400 + 1 } else { 60 };
            pb::GetHistoryRequest { window_seconds, until_ms: 0 }.encode_to_vec()
        }
        "GetPairings" => pb::GetPairingsRequest { account: target_account(fixture, case) }.encode_to_vec(),
        "FindPairings" => {
            let code = "BCDF-GHJK".repeat(if case == Case::Oversized { 4 } else { 1 });
            pb::FindPairingsRequest { code, around_ms: 0 }.encode_to_vec()
        }
        "ListGateways" => pb::ListGatewaysRequest {}.encode_to_vec(),
        "ReportGateway" => {
            let name = "g".repeat(if case == Case::Oversized { 65 } else { 8 });
            let step = if case == Case::UnknownEnum { 99 } else { pb::Step::Connect.into() };
            let steps = vec![pb::StepCount { step, succeeded: 1, ..Default::default() }];
            let groups = vec![pb::UserGroup { labels: String::new(), steps }];
            let report = Some(pb::GatewayReport { name, ..Default::default() });
            pb::ReportGatewayRequest { report, groups, is_resent: false, facts: None }.encode_to_vec()
        }
        "PostNotice" => {
            pb::PostNoticeRequest { message: "x".repeat(if case == Case::Oversized { 257 } else { 8 }) }.encode_to_vec()
        }
        "GetSummary" => pb::GetSummaryRequest {}.encode_to_vec(),
        "Diagnose" => pb::DiagnoseRequest {
            stage: if case == Case::UnknownEnum { 99 } else { pb::Stage::Scan.into() },
            error: "X".repeat(if case == Case::Oversized { 65 } else { 8 }),
            region: if case == Case::UnknownRegion { "atlantis" } else { "east" }.into(),
            ..Default::default()
        }
        .encode_to_vec(),
        "GetTicket" => {
            let id = fixture.ticket();
            let ticket = match case {
                Case::WrongLength => id.as_bytes()[1..].to_vec(),
                Case::Oversized => vec![1; 17],
                Case::WrongRegion => with_region(id.as_bytes(), 1),
                Case::UnknownRegion => with_region(id.as_bytes(), 99),
                _ => id.as_bytes().to_vec(),
            };
            pb::GetTicketRequest { ticket: raw(&ticket) }.encode_to_vec()
        }
        _ => panic!("no request builder for {name}"),
    }
}
