//! Requests to `kindred.account.v1.Logins`.

use kindred_core::limits::{ACCOUNT_NAME_BYTES_MAX, SESSION_LIFETIME_MS_MAX};
use kindred_core::model::Device as DeviceInfo;
use kindred_core::request_hash::{self, METHOD_JOIN};
use kindred_wire::convert::{self, raw};
use kindred_wire::pb::account::v1 as pb;
use prost::Message as _;

use super::account::{hint, target_account};
use super::account_recovery::by_new_key;
use super::fixture::Fixture;
use super::table::Case;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    match name {
        "Join" => join(fixture, case).encode_to_vec(),
        "SetName" => set_name(fixture, case).encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    }
}

fn join(fixture: &Fixture, case: Case) -> pb::JoinRequest {
    let info = DeviceInfo::default();
    let account = &fixture.phone.account;
    let session_lifetime_ms = SESSION_LIFETIME_MS_MAX + u64::from(case == Case::Oversized);
    let hash = |key| request_hash::join(account, &key, &info, session_lifetime_ms);
    let (proof, device_key) = if case == Case::Expired {
        let ended = &fixture.unlinked.device;
        let proof = ended.sign_possession(METHOD_JOIN, fixture.cluster.request(), account, &hash(ended.key()));
        (Some(proof), raw(ended.key().as_bytes()))
    } else {
        by_new_key(fixture, case, METHOD_JOIN, |_| hash(fixture.new_device.key()))
    };
    let device = Some(convert::device(&info));
    pb::JoinRequest { proof, device_key, device, home_region: hint(case), session_lifetime_ms, needs_primary: false }
}

fn set_name(fixture: &Fixture, case: Case) -> pb::SetNameRequest {
    let (account, name) = match case {
        Case::Oversized => (raw(fixture.phone.account.as_bytes()), "n".repeat(ACCOUNT_NAME_BYTES_MAX + 1)),
        _ => (target_account(fixture, case), "Ann Lee".into()),
    };
    let request_id = raw(&fixture.cluster.request().0[usize::from(case == Case::WrongLength)..]);
    pb::SetNameRequest { account, name, request_id, home_region: hint(case) }
}
