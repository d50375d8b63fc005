//! Requests to kindred.edge.v1.Watches.

use kindred_wire::convert::raw;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::multiplex_request::Action;
use kindred_wire::pb::pairing::v1::WatchTicketRequest;
use kindred_wire::pb::session::v1::WatchAccountRequest;
use prost::Message as _;

use super::fixture::Fixture;
use super::table::Case;

pub fn request(fixture: &Fixture, method: &str, case: Case) -> Vec<u8> {
    let account = match case {
        Case::Oversized => raw(&[7; 65]),
        Case::ForeignAccount => raw(fixture.bob.account.as_bytes()),
        _ => raw(fixture.phone.account.as_bytes()),
    };
    let home_region = match case {
        Case::WrongRegion => "east",
        Case::UnknownRegion => "nowhere",
        _ => "west",
    };
    let action = if case == Case::WrongLength {
        let request = Some(WatchTicketRequest { ticket: raw(&[7; 15]), access: None });
        Action::Ticket(pb::StartTicketWatch { request, seen_version: None, with_listing: true })
    } else {
        let request = Some(WatchAccountRequest { account, home_region: home_region.into(), ..Default::default() });
        Action::Account(pb::StartAccountWatch { request, known_set_version: 1, ..Default::default() })
    };
    let watch = pb::MultiplexRequest { id: 1, action: Some(action), ..Default::default() };
    match method == "Relay" {
        true => pb::RelayRequest { watch: Some(watch), ..Default::default() }.encode_to_vec(),
        false => watch.encode_to_vec(),
    }
}
