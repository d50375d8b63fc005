//! Requests to kindred.session.v1.Session.

use kindred_core::id::{Digest, SessionId};
use kindred_core::reconcile::{ClientView, Set};
use kindred_core::request_hash;
use kindred_wire::convert::raw;
use kindred_wire::convert::reconcile::client_view;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use prost::Message;

use super::account::{actor, hint, target_account};
use super::fixture::Fixture;
use super::table::Case;

pub fn request(fixture: &Fixture, name: &str, case: Case) -> Vec<u8> {
    match name {
        "Validate" => validate(fixture, case).encode_to_vec(),
        "ValidateStream" => validate_stream(fixture, case).encode_to_vec(),
        "AcquireConnection" => acquire(fixture, case).encode_to_vec(),
        "ListSessions" => list(fixture, case).encode_to_vec(),
        "Unlink" => unlink(fixture, case).encode_to_vec(),
        "Pin" => pin(fixture, case).encode_to_vec(),
        "RenewToken" => renew(fixture, case).encode_to_vec(),
        "RotateDeviceKey" => rotate(fixture, case).encode_to_vec(),
        "UnlinkOthers" => unlink_others(fixture, case).encode_to_vec(),
        "WhySignedOut" => why_signed_out(fixture, case).encode_to_vec(),
        "Reconcile" => reconcile(fixture, case).encode_to_vec(),
        "WatchAccount" => watch(fixture, case).encode_to_vec(),
        _ => panic!("no request builder for {name}"),
    }
}

fn target_ids(fixture: &Fixture, case: Case) -> (prost::bytes::Bytes, Vec<u8>) {
    let member = match case {
        Case::Expired => &fixture.unlinked,
        Case::ForeignAccount => &fixture.bob,
        _ => &fixture.companion,
    };
    let mut session = member.session.as_bytes().to_vec();
    if case == Case::WrongLength {
        session.pop();
    }
    let account = match case {
        Case::ForeignAccount => raw(fixture.phone.account.as_bytes()),
        _ => target_account(fixture, case),
    };
    (account, session)
}

fn validate(fixture: &Fixture, case: Case) -> pb::ValidateRequest {
    let (account, session) = target_ids(fixture, case);
    let level = if case == Case::UnknownEnum { 99 } else { pb::Level::Linearizable.into() };
    pb::ValidateRequest { account, session: raw(&session), level, home_region: hint(case), ..Default::default() }
}

fn validate_stream(fixture: &Fixture, case: Case) -> pb::ValidateStreamRequest {
    let (account, session) = target_ids(fixture, case);
    let questions = match case {
        Case::Empty => 0,
        Case::Oversized => kindred_core::limits::SESSIONS_PER_QUERY_MAX + 1,
        _ => 1,
    };
    let account = if case == Case::Oversized { raw(fixture.phone.account.as_bytes()) } else { account };
    let question = pb::Question { account, session: raw(&session), ..Default::default() };
    let level = if case == Case::UnknownEnum { 99 } else { pb::Level::Linearizable.into() };
    let questions = vec![question; questions];
    pb::ValidateStreamRequest { batch: 7, level, questions, home_region: hint(case) }
}

fn acquire(fixture: &Fixture, case: Case) -> pb::AcquireConnectionRequest {
    let request = fixture.cluster.request();
    let request_id = match case {
        Case::Empty => raw(&[]),
        Case::WrongLength => raw(&request.as_bytes()[1..]),
        _ => raw(request.as_bytes()),
    };
    let gateway = "g".repeat(if case == Case::Oversized { 65 } else { 1 });
    pb::AcquireConnectionRequest { token: "a.b.c".into(), gateway, continues: 0, request_id }
}

fn list(fixture: &Fixture, case: Case) -> pb::ListSessionsRequest {
    pb::ListSessionsRequest { account: target_account(fixture, case), home_region: hint(case) }
}

fn watch(fixture: &Fixture, case: Case) -> pb::WatchAccountRequest {
    pb::WatchAccountRequest { account: target_account(fixture, case), home_region: hint(case), ..Default::default() }
}

fn why_signed_out(fixture: &Fixture, case: Case) -> pb::WhySignedOutRequest {
    let (account, session) = target_ids(fixture, case);
    let which = match case {
        Case::WrongKey => Which::DeviceKey(raw(&[7; 31])),
        _ => Which::Session(raw(&session)),
    };
    pb::WhySignedOutRequest { account, which: Some(which), home_region: hint(case) }
}

fn unlink(fixture: &Fixture, case: Case) -> pb::UnlinkRequest {
    // The actor is valid, but the target belongs to bob.
    let (actor, target) = match case {
        Case::ForeignAccount => (fixture.phone.clone(), fixture.bob.session),
        _ => (actor(fixture, case), fixture.companion.session),
    };
    let method =
        if case == Case::WrongMethod { request_hash::METHOD_UNLINK_OTHERS } else { request_hash::METHOD_UNLINK };
    let mut proof = actor.sign(method, fixture.cluster.request(), &request_hash::unlink(&actor.account, &target));
    if case == Case::Oversized {
        proof.account = raw(&[b'a'; 65]);
    }
    let mut session = target.as_bytes().to_vec();
    if case == Case::WrongLength {
        session.push(0);
    }
    pb::UnlinkRequest { proof: Some(proof), session: raw(&session), home_region: hint(case), ..Default::default() }
}

fn unlink_others(fixture: &Fixture, case: Case) -> pb::UnlinkOthersRequest {
    let actor = actor(fixture, case);
    let method =
        if case == Case::WrongMethod { request_hash::METHOD_UNLINK } else { request_hash::METHOD_UNLINK_OTHERS };
    let hash = request_hash::unlink_others(&actor.account, &actor.session);
    let mut proof = actor.sign(method, fixture.cluster.request(), &hash);
    match case {
        Case::Oversized => proof.account = raw(&[b'a'; 65]),
        Case::WrongLength => proof.session = raw(&[1; 17]),
        _ => {}
    }
    pb::UnlinkOthersRequest { proof: Some(proof), home_region: hint(case), ..Default::default() }
}

fn pin(fixture: &Fixture, case: Case) -> pb::PinRequest {
    let actor = actor(fixture, case);
    let target = fixture.companion.session;
    let method = if case == Case::WrongMethod { request_hash::METHOD_UNLINK } else { request_hash::METHOD_PIN };
    let mut proof = actor.sign(method, fixture.cluster.request(), &request_hash::pin(&actor.account, &target, true));
    if case == Case::Oversized {
        proof.account = raw(&[b'a'; 65]);
    }
    let session = raw(&target.as_bytes()[usize::from(case == Case::WrongLength)..]);
    pb::PinRequest { proof: Some(proof), session, pinned: true, home_region: hint(case), ..Default::default() }
}

fn renew(fixture: &Fixture, case: Case) -> pb::RenewTokenRequest {
    let actor = actor(fixture, case);
    let method = if case == Case::WrongMethod { request_hash::METHOD_UNLINK } else { request_hash::METHOD_RENEW };
    let hash = request_hash::renew(&actor.account, &actor.session, "kindred-edge");
    let mut proof = actor.sign(method, fixture.cluster.request(), &hash);
    match case {
        Case::Oversized => proof.account = raw(&[b'a'; 65]),
        Case::WrongLength => proof.session = raw(&[1; 17]),
        _ => {}
    }
    let audience = if case == Case::UnknownEnum { 99 } else { pb::Audience::Edge.into() };
    // The token grants nothing, so an invalid one must make no difference.
    let token = if case == Case::Replayed { String::new() } else { "no token".to_owned() };
    pb::RenewTokenRequest { proof: Some(proof), audience, device_wall_ms: 1, home_region: hint(case), token }
}

fn rotate(fixture: &Fixture, case: Case) -> pb::RotateDeviceKeyRequest {
    let actor = actor(fixture, case);
    let device = &fixture.new_device;
    let request = fixture.cluster.request();
    let hash = request_hash::rotate(&actor.account, &actor.session, &device.key());
    let method = if case == Case::WrongMethod { request_hash::METHOD_PIN } else { request_hash::METHOD_ROTATE };
    let mut proof = actor.sign(method, request, &hash);
    if case == Case::Oversized {
        proof.account = raw(&[b'a'; 65]);
    }
    pb::RotateDeviceKeyRequest {
        proof: Some(proof),
        possession: Some(device.sign_possession(request_hash::METHOD_ROTATE, request, &actor.account, &hash)),
        device_key: raw(&device.key().as_bytes()[usize::from(case == Case::WrongLength)..]),
        home_region: hint(case),
    }
}

fn reconcile(fixture: &Fixture, case: Case) -> pb::ReconcileRequest {
    let actor = actor(fixture, case);
    let set = match case {
        Case::Oversized => Set::Sessions((0..257_u64).map(numbered).collect()),
        _ => Set::Digest(Digest([7; 32])),
    };
    let view = ClientView { set_version: 1, set };
    let method = if case == Case::WrongMethod { request_hash::METHOD_UNLINK } else { request_hash::METHOD_RECONCILE };
    let proof = actor.sign(method, fixture.cluster.request(), &request_hash::reconcile(&fixture.phone.account, &view));
    let mut request = pb::ReconcileRequest {
        account: raw(fixture.phone.account.as_bytes()),
        home_region: hint(case),
        set_version: view.set_version,
        view: Some(client_view(&view)),
        proof: Some(proof),
    };
    if case == Case::WrongLength {
        request.view = Some(pb::reconcile_request::View::SetDigest(raw(&[7; 31])));
    }
    request
}

fn numbered(n: u64) -> (SessionId, u64) {
    let mut id = [0; SessionId::LEN];
    id[..8].copy_from_slice(&n.to_be_bytes());
    (SessionId(id), n)
}
