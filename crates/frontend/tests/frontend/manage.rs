//! Account management and server nonces, through the real client.

use crate::support::{CLUSTER, Cluster, OPS, refusal_reason, verdict};
use kindred_client::{Client, Error, LinkedDevice, Operator};
use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_core::limits::{NONCE_TTL_MS, RESULT_TTL_MS};
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_core::request_hash;
use kindred_wire::convert::raw;
use kindred_wire::nonce;
use kindred_wire::pb::account::v1::account_client::AccountClient;
use kindred_wire::pb::account::v1::{ReplacePrimaryRequest, SetLimitRequest};
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event as TicketEvent;
use kindred_wire::pb::session::v1::session_client::SessionClient;
use kindred_wire::pb::session::v1::tombstone::Actor;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{EndReason, UnlinkRequest};
use kindred_wire::reason::Reason;
use kindred_wire::status::{metadata, tombstone};
use kindred_wire::token::Audience;
use tonic::Status;

fn status_reason(answer: Result<impl std::fmt::Debug, Status>) -> Reason {
    Reason::of(&answer.unwrap_err()).unwrap()
}

fn set_limit_request(member: &LinkedDevice, limit: u32, request: RequestId) -> SetLimitRequest {
    let hash = request_hash::set_limit(&member.account, limit);
    let proof = Some(member.sign(request_hash::METHOD_SET_LIMIT, request, &hash));
    SetLimitRequest { proof, limit, ..SetLimitRequest::default() }
}

fn as_operator<'a>(client: &'a Client, cluster: &Cluster, member: &'a LinkedDevice) -> Operator<'a> {
    Operator { client, account: &member.account, request: cluster.request() }
}

/// The same device without a cached nonce.
fn without_nonce(member: &LinkedDevice, seed: [u8; 32]) -> LinkedDevice {
    let device = kindred_client::Device::new(&seed, CLUSTER);
    assert_eq!(device.key(), member.device.key());
    LinkedDevice { device, ..member.clone() }
}

async fn register(cluster: &Cluster, name: &str, seed: [u8; 32]) -> LinkedDevice {
    let account = AccountId::new(name.as_bytes()).unwrap();
    let device = kindred_client::Device::new(&seed, CLUSTER);
    let client = cluster.client(&["north"]);
    client.register(&device, &account, &DeviceInfo::default(), "west", cluster.request()).await.unwrap().0
}

#[tokio::test]
async fn missing_nonce_is_returned_and_request_retried() {
    let cluster = Cluster::start().await;
    let phone = register(&cluster, "ann", [7; 32]).await;
    let bare = without_nonce(&phone, [7; 32]);
    let mut raw_client = AccountClient::new(cluster.channel("east"));
    let request = cluster.request();
    let status = raw_client.set_limit(set_limit_request(&bare, 7, request)).await.unwrap_err();
    assert_eq!((Reason::of(&status), status.code()), (Some(Reason::NonceStale), tonic::Code::FailedPrecondition));
    let fresh = nonce::from_status(&status).unwrap();
    assert_eq!(fresh.len(), 24);

    // The client signs again with the nonce, under the same request id.
    let client = cluster.client(&["east"]);
    client.set_limit(&bare, 7, request).await.unwrap();
    // The client has cached the next nonce, so this call needs no extra round trip.
    let reply = raw_client.set_limit(set_limit_request(&bare, 8, cluster.request())).await.unwrap();
    let next = nonce::from_reply(reply.metadata()).unwrap();
    assert_eq!(next.len(), 24);
    assert_eq!(client.account(&phone.account, "").await.unwrap().companion_limit, 8);
}

#[tokio::test]
async fn replay_gets_stored_reply_then_nonce_stale() {
    let cluster = Cluster::start().await;
    let phone = register(&cluster, "ann", [7; 32]).await;
    let client = cluster.client(&["east"]);
    let mut raw_client = AccountClient::new(cluster.channel("east"));
    let recorded = set_limit_request(&phone, 7, cluster.request());
    let first = raw_client.set_limit(recorded.clone()).await.unwrap().into_inner();
    client.set_limit(&phone, 3, cluster.request()).await.unwrap();
    cluster.advance(NONCE_TTL_MS + 1);
    assert_eq!(
        raw_client.set_limit(recorded.clone()).await.unwrap().into_inner(),
        first,
        "a replay gets the stored reply"
    );
    cluster.advance(RESULT_TTL_MS);
    assert_eq!(status_reason(raw_client.set_limit(recorded).await), Reason::NonceStale);
    assert_eq!(client.account(&phone.account, "").await.unwrap().companion_limit, 3, "the replay had no effect");
}

#[tokio::test]
async fn replayed_watch_proof_is_refused() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (device, approval) = cluster.open_and_scan("north", &mut phone).await;
    let client = cluster.client(&["north"]);
    client.approve(&phone, &approval, cluster.request()).await.unwrap();
    let request = cluster.request();
    let access = kindred_wire::pb::pairing::v1::watch_ticket_request::Access::Proof(
        device.sign_watch(request, &approval.ticket),
    );
    let linked = client.watch_ticket(&approval.ticket, access.clone()).next().await.unwrap().unwrap();
    assert!(matches!(linked.event, Some(TicketEvent::Linked(linked)) if !linked.envelope.is_empty()));
    cluster.advance(NONCE_TTL_MS + 60_000);
    assert_eq!(refusal_reason(client.watch_ticket(&approval.ticket, access).next().await), Reason::NonceStale);
    let again = client.watch_ticket_as(&device, &approval.ticket, request).next().await.unwrap().unwrap();
    assert!(matches!(again.event, Some(TicketEvent::Linked(linked)) if !linked.envelope.is_empty()));
}

#[tokio::test]
async fn registration_without_nonce_check_claims_nothing() {
    let cluster = Cluster::start().await;
    let device = cluster.device();
    let request = cluster.request();
    let account = AccountId::new(b"ann").unwrap();
    let shard = cluster.groups.account_shard("north", &account);
    let unavailable = kindred_wire::shards::ShardError::Unavailable { retry_after_ms: 1 };
    cluster.groups.fail_queries(shard, Some(unavailable));
    let client = cluster.no_retry("north");
    let info = DeviceInfo::default();
    let failed = client.register(&device, &account, &info, "", request).await.map(|r| r.1);
    assert_eq!(refusal_reason(failed), Reason::ShardUnavailable, "the id is still unclaimed");
    cluster.groups.fail_queries(shard, None);
    let other = client.register(&cluster.device(), &account, &info, "", cluster.request()).await;
    assert!(other.is_ok());
}

#[tokio::test]
async fn wrong_home_hint_is_harmless() {
    let cluster = Cluster::start().await;
    let phone = register(&cluster, "ann", [7; 32]).await;
    for home in ["north", "east", "nowhere", ""] {
        let misrouted = LinkedDevice { home_region: home.into(), ..without_nonce(&phone, [7; 32]) };
        cluster.client(&["east"]).set_limit(&misrouted, 6, cluster.request()).await.unwrap();
    }
}

#[tokio::test]
async fn lock_suspends_sessions_without_sign_out() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let (tablet, _) = cluster.link("east", &mut phone).await;
    let client = cluster.client(&["north"]);
    let ops = cluster.client(&[OPS]);
    let before = client.sessions(&phone.account, "").await.unwrap();
    let mut watch = client.watch_account(&phone.account, before.set_version, "");
    assert_eq!(refusal_reason(as_operator(&client, &cluster, &phone).lock().await), Reason::CallerNotAllowed);

    let locked = as_operator(&ops, &cluster, &phone).lock().await.unwrap();
    cluster.advance(9_000);
    for member in [&phone, &laptop] {
        let Verdict::Suspended(suspended) = verdict(&client, member).await else { panic!("not suspended") };
        assert!((9_000..10_000).contains(&suspended.since_ms), "{suspended:?}");
        assert_eq!(suspended.session.unwrap().session, raw(member.session.as_bytes()));
    }
    let Event::Records(records) = watch.next().await.unwrap() else { panic!("siblings were not notified") };
    assert!(records.locked);
    assert_eq!((records.set_version, records.auth_epoch), (before.set_version, locked.auth_epoch));
    assert_eq!(locked.set_version, before.set_version);
    assert_eq!(records.sessions, before.sessions, "a lock changes no session");
    let account = client.account(&phone.account, "").await.unwrap();
    assert!(account.locked && account.locked_for_ms >= 9_000);

    for member in [&mut phone, &mut laptop.clone(), &mut tablet.clone()] {
        member.auth_epoch = locked.auth_epoch;
    }
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    let scan = client.scan(&mut phone, &opened.reference, cluster.request()).await;
    assert_eq!(refusal_reason(scan), Reason::AccountLocked);
    assert_eq!(refusal_reason(client.unlink(&phone, &laptop.session, cluster.request()).await), Reason::AccountLocked);
    assert_eq!(refusal_reason(client.set_limit(&phone, 9, cluster.request()).await), Reason::AccountLocked);
    let itself = LinkedDevice { auth_epoch: locked.auth_epoch, ..laptop.clone() };
    let ended = client.unlink(&itself, &laptop.session, cluster.request()).await.unwrap();
    assert_eq!(ended.tombstone.unwrap().reason(), EndReason::SelfLogout);
    let revoked = as_operator(&ops, &cluster, &phone).unlink(&tablet.session, true).await.unwrap().tombstone.unwrap();
    assert_eq!(revoked.reason(), EndReason::CredentialCompromised);
    assert_eq!(revoked.actor, Some(Actor::ActorOperator("root".into())));

    let unlocked = as_operator(&ops, &cluster, &phone).unlock().await.unwrap();
    assert_eq!(unlocked.auth_epoch, locked.auth_epoch + 1);
    assert!(matches!(verdict(&client, &phone).await, Verdict::Valid(_)));
    cluster.link("north", &mut phone).await;
}

#[tokio::test]
async fn request_without_proof_needs_operator() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let ops = cluster.client(&[OPS]);
    let unproven = UnlinkRequest {
        account: raw(phone.account.as_bytes()),
        request_id: raw(cluster.request().as_bytes()),
        session: raw(laptop.session.as_bytes()),
        ..UnlinkRequest::default()
    };
    let mut gateway = SessionClient::new(cluster.channel("north"));
    assert_eq!(status_reason(gateway.unlink(unproven.clone()).await), Reason::CallerNotAllowed);
    let mut operator = SessionClient::new(cluster.channel(OPS));
    for (invalid, field) in [
        (UnlinkRequest { account: raw(b""), ..unproven.clone() }, "account"),
        (UnlinkRequest { request_id: raw(b"short"), ..unproven.clone() }, "request_id"),
        (UnlinkRequest { session: raw(b""), ..unproven.clone() }, "session"),
    ] {
        let status = operator.unlink(invalid).await.unwrap_err();
        assert_eq!((Reason::of(&status), metadata(&status)["field"].as_str()), (Some(Reason::InvalidRequest), field));
    }
    // A request with a proof is the device's action, even if an operator sends it.
    let hash = request_hash::unlink(&phone.account, &laptop.session);
    let carried = UnlinkRequest {
        proof: Some(phone.sign(request_hash::METHOD_UNLINK, cluster.request(), &hash)),
        compromised: true,
        ..unproven.clone()
    };
    assert_eq!(status_reason(operator.unlink(carried.clone()).await), Reason::InvalidRequest);
    let carried = UnlinkRequest { compromised: false, account: raw(b"somebody else"), ..carried };
    let ended = operator.unlink(carried).await.unwrap().into_inner().tombstone.unwrap();
    assert_eq!(ended.reason(), EndReason::UserUnlinkedFromPrimary);

    // A retry gets the same reply. A new request finds the session already ended.
    let (tablet, _) = cluster.link("east", &mut phone).await;
    let act = Operator { client: &ops, account: &phone.account, request: cluster.request() };
    let first = act.unlink(&tablet.session, false).await.unwrap();
    assert_eq!(first.tombstone.as_ref().unwrap().reason(), EndReason::AdminRevoked);
    assert_eq!(act.unlink(&tablet.session, false).await.unwrap(), first);
    assert!(as_operator(&ops, &cluster, &phone).unlink(&tablet.session, false).await.unwrap().already_ended);
    assert!(as_operator(&ops, &cluster, &phone).set_limit(9).await.unwrap().log_index > 0);
    let others = as_operator(&ops, &cluster, &phone).unlink_others(&phone.session).await.unwrap();
    assert!(others.tombstones.is_empty());
}

#[tokio::test]
async fn replace_primary_keeps_or_ends_companions() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north", "east"]);
    let new = cluster.device();
    let info = DeviceInfo::default();
    let request = cluster.request();
    let (successor, reply) = client.replace_primary(&phone, &new, &info, true, request).await.unwrap();
    assert_eq!(reply.tombstones.len(), 1);
    assert_eq!(reply.tombstones[0].reason(), EndReason::PrimaryReplaced);
    assert!(matches!(verdict(&client, &laptop).await, Verdict::Valid(_)));
    assert!(matches!(verdict(&client, &successor).await, Verdict::Valid(_)));
    // A retry gets the stored reply.
    let again = client.replace_primary(&phone, &new, &info, true, request).await.unwrap().1;
    assert_eq!(again, reply);
    // The old primary finds out on its next call.
    let error = client.unlink(&phone, &laptop.session, cluster.request()).await.unwrap_err();
    assert_eq!(tombstone(error.status().unwrap()).unwrap().reason(), EndReason::PrimaryReplaced);

    // The phone was lost: an operator replaces it and keeps no companions.
    let ops = cluster.client(&[OPS]);
    let act = as_operator(&ops, &cluster, &phone);
    let (third, reply) = act.replace_primary(&cluster.device(), &info, false).await.unwrap();
    let reasons: Vec<_> = reply.tombstones.iter().map(|t| t.reason()).collect();
    assert_eq!(reasons, [EndReason::PrimaryReplaced; 2]);
    assert!(reply.tombstones.iter().all(|t| t.actor == Some(Actor::ActorOperator("root".into()))));
    let listed = client.sessions(&phone.account, "").await.unwrap();
    assert_eq!(listed.sessions.len(), 1);
    assert_eq!(listed.sessions[0].session, raw(third.session.as_bytes()));
}

#[tokio::test]
async fn replace_primary_needs_keep_flag_and_possession_proof() {
    let cluster = Cluster::start().await;
    let phone = register(&cluster, "ann", [7; 32]).await;
    let new = cluster.device();
    let info = DeviceInfo::default();
    let request = cluster.request();
    let method = request_hash::METHOD_REPLACE_PRIMARY;
    let hash = request_hash::replace_primary(&phone.account, &new.key(), &info, true);
    let good = ReplacePrimaryRequest {
        proof: Some(phone.sign(method, request, &hash)),
        possession: Some(new.sign_possession(method, request, &phone.account, &hash)),
        device_key: raw(new.key().as_bytes()),
        device: None,
        keep_companions: Some(true),
        ..ReplacePrimaryRequest::default()
    };
    let mut raw_client = AccountClient::new(cluster.channel("east"));
    let mut refusal = async |request: ReplacePrimaryRequest| {
        let status = raw_client.replace_primary(request).await.unwrap_err();
        (Reason::of(&status).unwrap(), metadata(&status).get("field").cloned().unwrap_or_default())
    };
    let no_flag = ReplacePrimaryRequest { keep_companions: None, ..good.clone() };
    assert_eq!(refusal(no_flag).await, (Reason::InvalidRequest, "keep_companions".into()));
    let unproven = ReplacePrimaryRequest { possession: None, ..good.clone() };
    assert_eq!(refusal(unproven).await, (Reason::InvalidRequest, "possession".into()));
    let stranger = cluster.device();
    let forged = stranger.sign_possession(method, request, &phone.account, &hash);
    let forged = ReplacePrimaryRequest { possession: Some(forged), ..good.clone() };
    assert_eq!(refusal(forged).await.0, Reason::ProofInvalid);
    let other = new.sign_possession(method, cluster.request(), &phone.account, &hash);
    let other = ReplacePrimaryRequest { possession: Some(other), ..good.clone() };
    assert_eq!(refusal(other).await.0, Reason::ProofInvalid);
    // The signature covers `keep_companions`.
    let tampered = ReplacePrimaryRequest { keep_companions: Some(false), ..good.clone() };
    assert_eq!(refusal(tampered).await.0, Reason::ProofInvalid);
    // The request is valid, except that the new device has no nonce yet.
    assert_eq!(refusal(good).await.0, Reason::NonceStale);
    assert_eq!(cluster.client(&["north"]).sessions(&phone.account, "").await.unwrap().sessions.len(), 1);
}

#[tokio::test]
async fn pin_and_key_rotation_appear_in_watch() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north", "east"]);
    let version = client.sessions(&phone.account, "").await.unwrap().set_version;
    let mut watch = client.watch_account(&phone.account, version, "");
    let records = async |watch: &mut kindred_client::watch::AccountWatch| match watch.next().await.unwrap() {
        Event::Records(records) => records,
        other => panic!("{other:?}"),
    };

    let reply = client.pin(&phone, &laptop.session, true, cluster.request()).await.unwrap();
    let pinned = reply.session.unwrap();
    assert!(pinned.pinned && pinned.record_version == 2 && reply.set_version == version);
    assert_eq!(records(&mut watch).await.sessions[1], pinned);

    let new = cluster.device();
    let request = cluster.request();
    let (rotated, reply) = client.rotate_key(&laptop, &new, request).await.unwrap();
    let reported = records(&mut watch).await;
    assert_eq!(reported.sessions[1], reply.session.clone().unwrap());
    assert_eq!((reported.sessions[1].key_generation, reported.set_version, reply.set_version), (2, version, version));
    assert_eq!(client.rotate_key(&laptop, &new, request).await.unwrap().1, reply, "a retry gets the stored reply");
    // A watcher that connects later gets the current records.
    let mut late = client.watch_account(&phone.account, version, "");
    assert_eq!(records(&mut late).await.record_version, reported.record_version);

    assert!(matches!(verdict(&client, &rotated).await, Verdict::Valid(_)));
    assert_eq!(refusal_reason(client.unlink(&laptop, &laptop.session, cluster.request()).await), Reason::ProofInvalid);
    assert_eq!(
        refusal_reason(client.pin(&rotated, &laptop.session, false, cluster.request()).await),
        Reason::CallerNotAllowed
    );
    let ended = client.unlink(&rotated, &laptop.session, cluster.request()).await.unwrap();
    assert_eq!(ended.tombstone.unwrap().reason(), EndReason::SelfLogout);
}

#[tokio::test]
async fn deletion_is_permanent_and_keeps_id_reserved() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let (unlinked, _) = cluster.link("east", &mut phone).await;
    let client = cluster.client(&["north", "east"]);
    client.unlink(&phone, &unlinked.session, cluster.request()).await.unwrap();
    let version = client.sessions(&phone.account, "").await.unwrap().set_version;
    let mut watch = client.watch_account(&phone.account, version, "");
    assert_eq!(refusal_reason(client.delete_account(&laptop, cluster.request()).await), Reason::CallerNotAllowed);

    let request = cluster.request();
    let deleted = client.delete_account(&phone, request).await.unwrap();
    assert_eq!((deleted.stubs.len(), deleted.set_version), (2, version + 1));
    assert_eq!(client.delete_account(&phone, request).await.unwrap(), deleted, "a retry gets the stored reply");
    let event = watch.next().await.unwrap();
    assert!(matches!(event, Event::Deleted(d) if d.set_version == version + 1 && d.log_index == deleted.log_index));
    let resumed = client.watch_account(&phone.account, version, "").next().await.unwrap();
    assert!(matches!(resumed, Event::Deleted(_)));

    cluster.advance(RESULT_TTL_MS + 10_000);
    for (member, expected) in [
        (&phone, EndReason::AccountDeleted),
        (&laptop, EndReason::AccountDeleted),
        (&unlinked, EndReason::UserUnlinkedFromPrimary),
    ] {
        let Verdict::SignedOut(out) = verdict(&client, member).await else { panic!("not signed out") };
        let stub = out.tombstone.unwrap();
        assert!(stub.stub && stub.actor.is_none());
        assert_eq!(stub.reason(), expected);
        let session = stub.session.clone().unwrap();
        assert_eq!(session.session, raw(member.session.as_bytes()));
        assert!(session.device_key.is_empty() && session.device.is_none(), "a stub holds no device data");
        for hint in ["", "west", "north"] {
            let which = Which::Session(raw(member.session.as_bytes()));
            assert_eq!(client.why(&phone.account, which, hint).await.unwrap().answer, Some(Why::Ended(stub.clone())));
        }
    }
    let unknown = LinkedDevice { session: SessionId([9; 16]), ..phone.clone() };
    assert!(
        matches!(verdict(&client, &unknown).await, Verdict::Undetermined(_)),
        "an unknown session is never SIGNED_OUT"
    );
    assert_eq!(refusal_reason(client.account(&phone.account, "").await), Reason::AccountNotFound);
    let info = DeviceInfo::default();
    for home in ["west", "north"] {
        let device = cluster.device();
        let again = client.register(&device, &phone.account, &info, home, cluster.request()).await;
        assert_eq!(refusal_reason(again.map(|r| r.1)), Reason::AccountExists);
    }
}

/// Asserts that `answer` is SIGNED_OUT with the stub of `session`.
fn assert_signed_out<T: std::fmt::Debug>(
    method: &str,
    answer: Result<T, Error>,
    session: &SessionId,
    reason: EndReason,
) {
    let error = answer.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::SignedOut), "{method}");
    let stub = tombstone(error.status().unwrap()).unwrap();
    assert!(stub.stub && stub.reason() == reason, "{method}: {stub:?}");
    assert_eq!(stub.session.unwrap().session, raw(session.as_bytes()), "{method}");
}

#[tokio::test]
async fn every_call_after_deletion_is_signed_out() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (mut laptop, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north", "east"]);
    let session = laptop.session;
    let token = client.renew_token(&laptop, Audience::Edge, || 0, cluster.request()).await.unwrap().token.unwrap().jwt;
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    let (_, scanned) = cluster.open_and_scan("east", &mut phone).await;
    client.delete_account(&phone, cluster.request()).await.unwrap();

    let new = cluster.device();
    let info = DeviceInfo::default();
    let request = || cluster.request();
    let answers = [
        ("RenewToken", client.renew_token(&laptop, Audience::Edge, || 0, request()).await.map(drop)),
        ("Unlink", client.unlink(&laptop, &session, request()).await.map(drop)),
        ("Unlink by token", client.unlink_by_token(&token).await.map(drop)),
        ("UnlinkOthers", client.unlink_others(&mut laptop, request()).await.map(drop)),
        ("SetLimit", client.set_limit(&laptop, 9, request()).await.map(drop)),
        ("Pin", client.pin(&laptop, &session, true, request()).await.map(drop)),
        ("RotateDeviceKey", client.rotate_key(&laptop, &new, request()).await.map(drop)),
        ("ReplacePrimary", client.replace_primary(&laptop, &new, &info, true, request()).await.map(drop)),
        ("Delete", client.delete_account(&laptop, request()).await.map(drop)),
        ("ScanTicket", client.scan(&mut laptop, &opened.reference, request()).await.map(drop)),
    ];
    for (method, answer) in answers {
        assert_signed_out(method, answer, &session, EndReason::AccountDeleted);
    }
    let approved = client.approve(&phone, &scanned, cluster.request()).await;
    assert_signed_out("ApproveTicket", approved, &phone.session, EndReason::AccountDeleted);

    // Lookup by key matches lookup by id. A session that never existed is not reported as signed out.
    for member in [&phone, &laptop] {
        let [by_id, by_key] =
            [Which::Session(raw(member.session.as_bytes())), Which::DeviceKey(raw(member.device.key().as_bytes()))];
        let reported = client.why(&phone.account, by_key, "").await.unwrap();
        assert!(matches!(&reported.answer, Some(Why::Ended(stub)) if stub.reason() == EndReason::AccountDeleted));
        assert_eq!(reported, client.why(&phone.account, by_id, "").await.unwrap());
    }
    let unknown = LinkedDevice { session: SessionId([9; 16]), ..laptop };
    let answer = client.renew_token(&unknown, Audience::Edge, || 0, cluster.request()).await;
    assert_eq!(refusal_reason(answer), Reason::AccountNotFound);
    let stranger = Which::DeviceKey(raw(new.key().as_bytes()));
    assert_eq!(refusal_reason(client.why(&phone.account, stranger, "").await), Reason::SessionUnknown);
}

#[tokio::test]
async fn stub_still_signs_out() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (laptop, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north", "east"]);
    let session = laptop.session;
    client.unlink(&phone, &session, cluster.request()).await.unwrap();
    // While the tombstone exists, only the holder of the device key gets it.
    let thief = LinkedDevice { device: cluster.device(), ..laptop.clone() };
    let unproven = client.renew_token(&thief, Audience::Edge, || 0, cluster.request()).await;
    assert_eq!(refusal_reason(unproven), Reason::ProofInvalid);
    assert_eq!(refusal_reason(client.unlink(&thief, &session, cluster.request()).await), Reason::ProofInvalid);

    cluster.groups.reduce_to_stub(&phone.account, &session);
    let renewed = client.renew_token(&laptop, Audience::Edge, || 0, cluster.request()).await;
    assert_signed_out("RenewToken", renewed, &session, EndReason::UserUnlinkedFromPrimary);
    let acted = client.unlink(&laptop, &session, cluster.request()).await;
    assert_signed_out("Unlink", acted, &session, EndReason::UserUnlinkedFromPrimary);
    assert!(matches!(verdict(&client, &phone).await, Verdict::Valid(_)));
}
