//! Requests to kindred.account.v1.Account.

use kindred_client::LinkedDevice;
use kindred_core::id::AccountId;
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_core::request_hash;
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1 as pb;
use prost::Message;

use super::fixture::Fixture;
use super::table::Case;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    match name {
        "GetCluster" => Vec::new(),
        "GetAccount" => get_account(fixture, case).encode_to_vec(),
        "Register" => register(fixture, case).encode_to_vec(),
        "SetLimit" => set_limit(fixture, case).encode_to_vec(),
        "ReplacePrimary" => replace_primary(fixture, case).encode_to_vec(),
        "Delete" => delete(fixture, case).encode_to_vec(),
        // The two requests have the same fields.
        "Lock" | "Unlock" => lock(fixture, case).encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    }
}

/// The home region hint: wrong for the region cases, otherwise empty.
pub fn hint(case: Case) -> String {
    match case {
        Case::WrongRegion => "east".into(),
        Case::UnknownRegion => "atlantis".into(),
        _ => String::new(),
    }
}

/// The target account: ann's, unless the case changes it.
pub fn target_account(fixture: &Fixture, case: Case) -> prost::bytes::Bytes {
    match case {
        Case::Oversized => raw(&[b'a'; 65]),
        Case::ForeignAccount => raw(b"nobody"),
        _ => raw(fixture.phone.account.as_bytes()),
    }
}

fn get_account(fixture: &Fixture, case: Case) -> pb::GetAccountRequest {
    pb::GetAccountRequest { account: target_account(fixture, case), home_region: hint(case) }
}

fn register(fixture: &Fixture, case: Case) -> pb::RegisterRequest {
    let device = if case == Case::WrongRegion { &fixture.east_device } else { &fixture.new_device };
    let account = match case {
        Case::ForeignAccount => fixture.phone.account.clone(),
        _ => AccountId::new(b"cleo").unwrap(),
    };
    let platform = "p".repeat(if case == Case::Oversized { 65 } else { 8 });
    let info = DeviceInfo { platform, ..Default::default() };
    let mut proof = device.sign_register(fixture.cluster.request(), &account, &info);
    let request = fixture.cluster.request();
    match case {
        Case::WrongKey => proof.signature = fixture.stranger.sign_register(request, &account, &info).signature,
        Case::WrongMethod => proof.signature = device.sign_open(request, &Requester::default()).signature,
        _ => {}
    }
    let mut device_key = device.key().as_bytes().to_vec();
    device_key.truncate(if case == Case::WrongLength { 31 } else { 32 });
    let home_region = if hint(case).is_empty() { "west".into() } else { hint(case) };
    pb::RegisterRequest {
        proof: Some(proof),
        account: raw(account.as_bytes()),
        device_key: raw(&device_key),
        device: Some(convert::device(&info)),
        home_region,
    }
}

/// The device that signs: the primary, unless the case changes it.
pub fn actor(fixture: &Fixture, case: Case) -> LinkedDevice {
    match case {
        Case::WrongKey => fixture.impostor(&fixture.phone),
        Case::Expired => fixture.unlinked.clone(),
        Case::ForeignAccount => fixture.intruder(),
        _ => fixture.phone.clone(),
    }
}

fn set_limit(fixture: &Fixture, case: Case) -> pb::SetLimitRequest {
    let limit = if case == Case::Oversized { 65 } else { 5 };
    let actor = actor(fixture, case);
    let method = if case == Case::WrongMethod { request_hash::METHOD_UNLINK } else { request_hash::METHOD_SET_LIMIT };
    let mut proof = actor.sign(method, fixture.cluster.request(), &request_hash::set_limit(&actor.account, limit));
    if case == Case::WrongLength {
        proof.request_id = raw(&[1; 15]);
    }
    pb::SetLimitRequest { proof: Some(proof), limit, home_region: hint(case), ..Default::default() }
}

fn replace_primary(fixture: &Fixture, case: Case) -> pb::ReplacePrimaryRequest {
    let actor = actor(fixture, case);
    let device = &fixture.new_device;
    let request = fixture.cluster.request();
    let platform = "p".repeat(if case == Case::Oversized { 65 } else { 8 });
    let info = DeviceInfo { platform, ..Default::default() };
    let hash = request_hash::replace_primary(&actor.account, &device.key(), &info, true);
    let good = request_hash::METHOD_REPLACE_PRIMARY;
    let method = if case == Case::WrongMethod { request_hash::METHOD_DELETE } else { good };
    let mut device_key = device.key().as_bytes().to_vec();
    device_key.truncate(if case == Case::WrongLength { 31 } else { 32 });
    pb::ReplacePrimaryRequest {
        proof: Some(actor.sign(method, request, &hash)),
        possession: Some(device.sign_possession(good, request, &actor.account, &hash)),
        device_key: raw(&device_key),
        device: Some(convert::device(&info)),
        keep_companions: Some(true),
        home_region: hint(case),
        ..Default::default()
    }
}

fn delete(fixture: &Fixture, case: Case) -> pb::DeleteRequest {
    let actor = actor(fixture, case);
    let method = if case == Case::WrongMethod { request_hash::METHOD_SET_LIMIT } else { request_hash::METHOD_DELETE };
    let mut proof = actor.sign(method, fixture.cluster.request(), &request_hash::delete(&actor.account));
    match case {
        Case::Oversized => proof.account = raw(&[b'a'; 65]),
        Case::WrongLength => proof.request_id = raw(&[1; 17]),
        _ => {}
    }
    pb::DeleteRequest { proof: Some(proof), home_region: hint(case), ..Default::default() }
}

fn lock(fixture: &Fixture, case: Case) -> pb::LockRequest {
    let request_id = raw(&[6; 16][usize::from(case == Case::WrongLength)..]);
    pb::LockRequest { account: target_account(fixture, case), request_id, home_region: hint(case) }
}
