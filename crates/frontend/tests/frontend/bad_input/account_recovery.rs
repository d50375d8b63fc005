//! Requests to kindred.account.v1.AccountRecovery.

use kindred_core::account::account_recovery::{
    METHOD_CANCEL, METHOD_COMPLETE, METHOD_START, cancel_hash, complete_hash, start_hash,
};
use kindred_core::id::{AccountId, AccountRecoveryId, Digest};
use kindred_core::model::Device as DeviceInfo;
use kindred_core::request_hash::METHOD_REGISTER;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1 as pb;
use kindred_wire::pb::session::v1::DeviceProof;
use prost::Message;
use prost::bytes::Bytes;

use super::account::{actor, hint};
use super::fixture::Fixture;
use super::table::Case;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    match name {
        "StartRecovery" => start(fixture, case).encode_to_vec(),
        "CompleteRecovery" => complete(fixture, case).encode_to_vec(),
        "CancelRecovery" => cancel(fixture, case).encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    }
}

/// The new key's proof, and that key as the request names it.
pub fn by_new_key(
    fixture: &Fixture,
    case: Case,
    method: &str,
    hash: impl Fn(&AccountId) -> Digest,
) -> (Option<DeviceProof>, Bytes) {
    let device = &fixture.new_device;
    let account = &fixture.phone.account;
    let method = if case == Case::WrongMethod { METHOD_REGISTER } else { method };
    let request = fixture.cluster.request();
    let mut proof = device.sign_possession(method, request, account, &hash(account));
    match case {
        Case::WrongKey => {
            proof.signature = fixture.stranger.sign_possession(method, request, account, &hash(account)).signature;
        }
        Case::ForeignAccount => proof.account = raw(fixture.bob.account.as_bytes()),
        _ => {}
    }
    (Some(proof), raw(&device.key().as_bytes()[usize::from(case == Case::WrongLength)..]))
}

fn start(fixture: &Fixture, case: Case) -> pb::StartRecoveryRequest {
    let platform = "p".repeat(if case == Case::Oversized { 65 } else { 8 });
    let info = DeviceInfo { platform, ..Default::default() };
    let hash = |account: &AccountId| start_hash(account, &fixture.new_device.key(), &info, false);
    let (proof, device_key) = by_new_key(fixture, case, METHOD_START, hash);
    let device = Some(convert::device(&info));
    pb::StartRecoveryRequest { proof, device_key, device, end_companions: false, home_region: hint(case) }
}

fn complete(fixture: &Fixture, case: Case) -> pb::CompleteRecoveryRequest {
    let hash = |account: &AccountId| complete_hash(account, &fixture.new_device.key());
    let (mut proof, device_key) = by_new_key(fixture, case, METHOD_COMPLETE, hash);
    if case == Case::Oversized {
        proof.as_mut().unwrap().account = raw(&[b'a'; 65]);
    }
    pb::CompleteRecoveryRequest { proof, device_key, home_region: hint(case) }
}

fn cancel(fixture: &Fixture, case: Case) -> pb::CancelRecoveryRequest {
    let actor = actor(fixture, case);
    let id = AccountRecoveryId([7; 16]);
    let method = if case == Case::WrongMethod { METHOD_COMPLETE } else { METHOD_CANCEL };
    let proof = actor.sign(method, fixture.cluster.request(), &cancel_hash(&actor.account, &id));
    let recovery = match case {
        Case::Oversized => raw(&[7; 17]),
        Case::WrongLength => raw(&[7; 15]),
        _ => raw(id.as_bytes()),
    };
    pb::CancelRecoveryRequest { proof: Some(proof), recovery, home_region: hint(case) }
}
