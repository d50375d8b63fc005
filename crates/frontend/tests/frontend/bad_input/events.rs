//! Requests to `kindred.events.v1.Events`.

use kindred_wire::pb::events::v1 as pb;
use prost::Message as _;

use super::table::Case;

/// The webhook endpoint whose progress the fixture has stored.
pub const ENDPOINT: &str = "push";

pub fn request(name: &str, case: Case) -> Vec<u8> {
    let since_wall_ms = if case == Case::Oversized { u64::MAX } else { 1 };
    let endpoint = ENDPOINT.repeat(if case == Case::Oversized { 9 } else { 1 });
    match name {
        "ListRefusedEvents" | "ResolveRefusedEvents" => {
            pb::ListRefusedEventsRequest { name: endpoint, after: 0 }.encode_to_vec()
        }
        "ListWebhooks" => Vec::new(),
        "ReplayWebhook" => pb::ReplayWebhookRequest { name: ENDPOINT.into(), since_wall_ms }.encode_to_vec(),
        "WatchEvents" => {
            let cursor = if case == Case::WrongLength { "AAAA" } else { "" }.into();
            pb::WatchEventsRequest { cursor, since_wall_ms: Some(since_wall_ms) }.encode_to_vec()
        }
        _ => panic!("no request builder for {name}"),
    }
}
