//! Requests to `kindred.account.v1.Lifecycle`.

use kindred_core::account::account_recovery::{METHOD_APPROVE, METHOD_CANCEL, cancel_hash};
use kindred_core::id::AccountRecoveryId;
use kindred_core::request_hash::{self, METHOD_DELETE, METHOD_SIGN_OUT_PRIMARY};
use kindred_wire::convert::raw;
use kindred_wire::pb::account::v1 as pb;
use prost::Message as _;

use super::account::{actor, hint, target_account};
use super::fixture::Fixture;
use super::table::Case;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    let account = target_account(fixture, case);
    let request_id = raw(&fixture.cluster.request().0[usize::from(case == Case::WrongLength)..]);
    match name {
        "RejectRecovery" => pb::RejectRecoveryRequest { account, request_id, recovery: raw(&[7; 16]) }.encode_to_vec(),
        "RevokeAccess" => pb::RevokeAccessRequest { account, request_id, end_companions: true }.encode_to_vec(),
        "SignOutPrimary" => sign_out(fixture, case).encode_to_vec(),
        "ApproveRecovery" => approve(fixture, case).encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    }
}

fn sign_out(fixture: &Fixture, case: Case) -> pb::SignOutPrimaryRequest {
    let actor = actor(fixture, case);
    let method = if case == Case::WrongMethod { METHOD_DELETE } else { METHOD_SIGN_OUT_PRIMARY };
    let mut proof =
        actor.sign(method, fixture.cluster.request(), &request_hash::sign_out_primary(&actor.account, true));
    match case {
        Case::Oversized => proof.account = raw(&[b'a'; 65]),
        Case::WrongLength => proof.request_id = raw(&[1; 15]),
        _ => {}
    }
    pb::SignOutPrimaryRequest {
        proof: Some(proof),
        end_companions: true,
        home_region: hint(case),
        ..Default::default()
    }
}

fn approve(fixture: &Fixture, case: Case) -> pb::ApproveRecoveryRequest {
    let actor = actor(fixture, case);
    let id = AccountRecoveryId([7; 16]);
    // An objection has the same arguments.
    let method = if case == Case::WrongMethod { METHOD_CANCEL } else { METHOD_APPROVE };
    let proof = actor.sign(method, fixture.cluster.request(), &cancel_hash(&actor.account, &id));
    let recovery = match case {
        Case::Oversized => raw(&[7; 17]),
        Case::WrongLength => raw(&[7; 15]),
        _ => raw(id.as_bytes()),
    };
    pb::ApproveRecoveryRequest { proof: Some(proof), recovery, home_region: hint(case), ..Default::default() }
}
