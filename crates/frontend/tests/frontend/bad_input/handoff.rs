//! Requests to kindred.handoff.v1.Handoff, about the open handoff from ann's primary to her companion.

use kindred_client::LinkedDevice;
use kindred_core::handoff::{Manifest, Timeouts, request_hash};
use kindred_core::id::Digest;
use kindred_core::request_hash::METHOD_UNLINK;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::handoff::v1 as pb;
use kindred_wire::pb::session::v1::DeviceProof;
use prost::Message;

use super::account::{actor, hint};
use super::fixture::Fixture;
use super::table::Case;

pub const CHUNKS: u32 = 10;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    let by_companion = matches!(name, "AckChunks" | "SkipHandoff");
    let signer = actor(fixture, case);
    let signer = if by_companion && signer.session == fixture.phone.session {
        let device = if case == Case::WrongKey { signer.device } else { fixture.companion.device.clone() };
        LinkedDevice { device, ..fixture.companion.clone() }
    } else {
        signer
    };
    let account = &signer.account;
    let target = &fixture.companion.session;
    let is_oversized = case == Case::Oversized;
    let sign = |hash: Digest| {
        let method = format!("kindred.handoff.v1.Handoff/{name}");
        let method = if case == Case::WrongMethod { METHOD_UNLINK } else { &method };
        Some(signer.sign(method, fixture.cluster.request(), &hash))
    };
    // For the requests whose only id is in the proof.
    let damaged = |mut proof: Option<DeviceProof>, has_limit: bool| {
        match (case, &mut proof) {
            (Case::WrongLength, Some(proof)) => proof.session = raw(&[1; 15]),
            (Case::Oversized, Some(proof)) if !has_limit => proof.account = raw(&[b'a'; 65]),
            _ => {}
        }
        proof
    };
    let companion = raw(&target.as_bytes()[usize::from(case == Case::WrongLength)..]);
    let home_region = hint(case);
    let attempt = 1;
    let chunks = if is_oversized { CHUNKS + 1 } else { 1 };
    let own_session = request_hash::of_session(account, &signer.session);
    match name {
        "BeginHandoff" => {
            let references = vec![vec![7; if is_oversized { 16 * 1024 + 1 } else { 8 }]];
            let manifest = Manifest { chunks: CHUNKS, total_bytes: 0, references };
            let proof = sign(request_hash::begin(account, target, &manifest, &Timeouts::default()));
            let manifest = Some(convert::handoff::manifest(&manifest));
            pb::BeginHandoffRequest { proof, companion, manifest, timeouts: None, home_region }.encode_to_vec()
        }
        "Heartbeat" => {
            let proof = sign(request_hash::progress(account, target, attempt, chunks));
            pb::HeartbeatRequest { proof, companion, attempt, chunks_sent: chunks, home_region }.encode_to_vec()
        }
        "AckChunks" => {
            let proof = damaged(sign(request_hash::progress(account, &signer.session, attempt, chunks)), true);
            pb::AckChunksRequest { proof, attempt, chunks_acked: chunks, home_region }.encode_to_vec()
        }
        "ResumeHandoffs" => {
            pb::ResumeHandoffsRequest { proof: damaged(sign(own_session), false), home_region }.encode_to_vec()
        }
        "SkipHandoff" => {
            pb::SkipHandoffRequest { proof: damaged(sign(own_session), false), home_region }.encode_to_vec()
        }
        "FailHandoff" => {
            let failure = "x".repeat(if is_oversized { 129 } else { 8 });
            let proof = sign(request_hash::fail(account, target, attempt, &failure));
            pb::FailHandoffRequest { proof, companion, attempt, failure, home_region }.encode_to_vec()
        }
        "WatchHandoff" => {
            let proof = damaged(sign(request_hash::of_session(account, target)), false);
            pb::WatchHandoffRequest { proof, companion, home_region }.encode_to_vec()
        }
        _ => panic!("no request builder for {name}"),
    }
}
