//! Requests to kindred.pairing.v1.Pairing.

use kindred_client::{Device, LinkedDevice};
use kindred_core::limits::{APPROVALS_MAX, ENVELOPE_BYTES_MAX};
use kindred_core::model::Requester;
use kindred_core::request_hash;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::pairing::v1 as pb;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use prost::Message;

use super::fixture::{Fixture, with_region};
use super::table::Case;

/// A duration longer than any ticket's lifetime.
const PAST_EXPIRY_MS: u64 = 200_000;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    let body = match name {
        "OpenTicket" => open(fixture, case).encode_to_vec(),
        "WatchTicket" => watch(fixture, case).encode_to_vec(),
        "ScanTicket" => scan(fixture, case).encode_to_vec(),
        "ApproveStream" => approve_stream(fixture, case).encode_to_vec(),
        "ApproveTicket" => approve(fixture, case).encode_to_vec(),
        "DenyTicket" => deny(fixture, case).encode_to_vec(),
        "CancelTicket" => cancel(fixture, case).encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    };
    if case == Case::Expired && name != "OpenTicket" {
        fixture.cluster.advance(PAST_EXPIRY_MS);
    }
    body
}

/// A ticket id or reference, with the region or length that the case calls for.
fn ticket_bytes(bytes: &[u8], case: Case) -> Vec<u8> {
    let mut bytes = match case {
        Case::WrongRegion => with_region(bytes, 1),
        Case::UnknownRegion => with_region(bytes, u16::MAX),
        _ => bytes.to_vec(),
    };
    if case == Case::WrongLength {
        bytes.pop();
    }
    bytes
}

fn phone(fixture: &Fixture, case: Case) -> LinkedDevice {
    match case {
        Case::WrongKey => fixture.impostor(&fixture.phone),
        _ => fixture.phone.clone(),
    }
}

fn device(fixture: &Fixture, case: Case) -> Device {
    if case == Case::WrongKey { fixture.stranger.clone() } else { fixture.scanned.0.clone() }
}

fn open(fixture: &Fixture, case: Case) -> pb::OpenTicketRequest {
    let device = &fixture.opener;
    let location = "l".repeat(if case == Case::Oversized { 65 } else { 4 });
    let requester = Requester { location, ..Requester::default() };
    let mut proof = device.sign_open(fixture.cluster.request(), &requester);
    match case {
        Case::WrongKey => proof.signature = fixture.stranger.sign_open(fixture.cluster.request(), &requester).signature,
        Case::WrongMethod => {
            proof.signature = device.sign_cancel(fixture.cluster.request(), &fixture.ticket()).signature
        }
        Case::ForeignAccount => proof.account = raw(fixture.phone.account.as_bytes()),
        _ => {}
    }
    let mut device_key = device.key().as_bytes().to_vec();
    if case == Case::WrongLength {
        device_key.push(0);
    }
    pb::OpenTicketRequest {
        proof: Some(proof),
        device_key: raw(&device_key),
        requester: Some(convert::requester(&requester)),
        method: if case == Case::UnknownEnum { 99 } else { 0 },
        ..Default::default()
    }
}

fn watch(fixture: &Fixture, case: Case) -> pb::WatchTicketRequest {
    let ticket = fixture.ticket();
    let request = fixture.cluster.request();
    let device = device(fixture, case);
    let mut proof = match case {
        Case::WrongMethod => device.sign_cancel(request, &ticket),
        _ => device.sign_watch(request, &ticket),
    };
    if case == Case::ForeignAccount {
        proof.account = raw(fixture.phone.account.as_bytes());
    }
    let access = match case {
        Case::Oversized => Access::WatchSecret(raw(&[7; 4_096])),
        _ => Access::Proof(proof),
    };
    pb::WatchTicketRequest { ticket: raw(&ticket_bytes(ticket.as_bytes(), case)), access: Some(access) }
}

fn scan(fixture: &Fixture, case: Case) -> pb::ScanTicketRequest {
    let reference = ticket_bytes(&fixture.reference, case);
    let member = match case {
        Case::ForeignAccount => fixture.intruder(),
        _ => phone(fixture, case),
    };
    let request = fixture.cluster.request();
    let mut request = pb::ScanTicketRequest {
        proof: Some(match case {
            Case::WrongMethod => member.sign(request_hash::METHOD_DENY, request, &request_hash::scan(&reference)),
            _ => member.sign_scan(request, &reference),
        }),
        reference: raw(&reference),
        ..Default::default()
    };
    if case == Case::Oversized {
        (request.reference, request.code) = (raw(&[]), "B".repeat(4_096));
    }
    request
}

fn approve(fixture: &Fixture, case: Case) -> pb::ApproveTicketRequest {
    let mut approval = fixture.scanned.1.clone();
    approval.ticket.0 = ticket_bytes(&approval.ticket.0, case).try_into().unwrap_or(approval.ticket.0);
    if case == Case::Oversized {
        approval.envelope = vec![7; ENVELOPE_BYTES_MAX + 1];
    }
    let member = match case {
        Case::ForeignAccount => fixture.bob.clone(),
        _ => phone(fixture, case),
    };
    let mut request = fixture.client.approval(&member, &approval, fixture.cluster.request());
    match case {
        Case::WrongMethod => {
            let hash = request_hash::deny(&approval.ticket);
            request.proof = Some(member.sign(request_hash::METHOD_DENY, fixture.cluster.request(), &hash));
        }
        Case::WrongLength => request.approval.as_mut().unwrap().device_key_hash = raw(&[1; 31]),
        _ => {}
    }
    request
}

fn approve_stream(fixture: &Fixture, case: Case) -> pb::ApproveStreamRequest {
    let (request, count) = match case {
        Case::Oversized => (approve(fixture, Case::Replayed), APPROVALS_MAX + 1),
        _ => (approve(fixture, case), 1),
    };
    let approval = pb::NumberedApproval { number: 7, request: Some(Box::new(request)) };
    pb::ApproveStreamRequest { approvals: vec![approval; count] }
}

fn deny(fixture: &Fixture, case: Case) -> pb::DenyTicketRequest {
    let member = match case {
        Case::ForeignAccount => fixture.bob.clone(),
        _ => phone(fixture, case),
    };
    let request = fixture.cluster.request();
    let mut proof = match case {
        Case::WrongMethod => member.sign(request_hash::METHOD_CANCEL, request, &request_hash::deny(&fixture.ticket())),
        _ => member.sign_deny(request, &fixture.ticket()),
    };
    if case == Case::Oversized {
        proof.account = raw(&[b'a'; 65]);
    }
    pb::DenyTicketRequest { proof: Some(proof), ticket: raw(&ticket_bytes(fixture.ticket().as_bytes(), case)) }
}

fn cancel(fixture: &Fixture, case: Case) -> pb::CancelTicketRequest {
    let device = device(fixture, case);
    let request = fixture.cluster.request();
    let mut proof = match case {
        Case::WrongMethod => device.sign_watch(request, &fixture.ticket()),
        _ => device.sign_cancel(request, &fixture.ticket()),
    };
    match case {
        Case::Oversized => proof.account = raw(&[b'a'; 65]),
        Case::ForeignAccount => proof.account = raw(fixture.phone.account.as_bytes()),
        _ => {}
    }
    pb::CancelTicketRequest { proof: Some(proof), ticket: raw(&ticket_bytes(fixture.ticket().as_bytes(), case)) }
}

/// Encodes an approval that is valid for one second, then advances the clock by two seconds.
pub fn expired_approval(fixture: &Fixture) -> Vec<u8> {
    let mut request = approve(fixture, Case::Replayed);
    let mut approval = convert::decode_approval(request.approval.take()).unwrap();
    approval.lifetime_ms = 1_000;
    let approval = fixture.phone.sign_approval(approval);
    request.proof = Some(fixture.phone.sign_approve(fixture.cluster.request(), &approval));
    request.approval = Some(convert::approval(&approval));
    fixture.cluster.advance(2_000);
    request.encode_to_vec()
}
