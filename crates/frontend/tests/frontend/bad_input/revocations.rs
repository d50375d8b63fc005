//! Requests to kindred.edge.v1.Revocations.

use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::session::v1::{Position, ShardPosition};
use prost::Message;

use super::table::Case;

/// The first shard of the first region.
const SHARD: u32 = 100;

pub fn request(name: &str, case: Case) -> Vec<u8> {
    let position = ShardPosition { shard: SHARD, position: Some(Position { log_index: 1, ..Position::default() }) };
    match name {
        "Await" => {
            let wait_ms = if case == Case::Oversized { u64::MAX } else { 1 };
            pb::AwaitRequest { position: Some(position), gateways: 0, wait_ms }.encode_to_vec()
        }
        "Remind" => {
            let revocation = pb::Revocation {
                session: raw(&[7; 16][usize::from(case == Case::WrongLength)..]),
                reason: if case == Case::UnknownEnum { 99 } else { 1 },
                ..pb::Revocation::default()
            };
            let revocations = vec![revocation; if case == Case::Oversized { 513 } else { 1 }];
            pb::RemindRequest { shard: SHARD, revocations, ..pb::RemindRequest::default() }.encode_to_vec()
        }
        "Watch" => {
            let after = vec![position; if case == Case::Oversized { 2 } else { 1 }];
            let gateway = raw(&[7; 16][usize::from(case == Case::WrongLength)..]);
            let follow = pb::Follow { shards: vec![SHARD], after, gateway, ..Default::default() };
            pb::WatchRequest { message: Some(pb::watch_request::Message::Follow(follow)) }.encode_to_vec()
        }
        _ => panic!("no request builder for {name}"),
    }
}
