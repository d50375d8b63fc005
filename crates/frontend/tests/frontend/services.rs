//! Registration, pairing and sign-out through the real client, against in-memory shards.

use crate::support::{Cluster, FailAt, OPS, REGIONS, refusal_reason, validate_request};
use kindred_client::{Approve, Client};
use kindred_core::id::{AccountId, RequestId};
use kindred_core::model::{Device, Requester};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::{KeyPurpose, RegionKey};
use kindred_wire::pb::edge::v1::KeyState;
use kindred_wire::pb::error::v1::Reason as PbReason;
use kindred_wire::pb::pairing::v1::cancel_ticket_reply::Outcome as Cancelled;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::pb::session::v1::why_signed_out_reply::Answer as Why;
use kindred_wire::pb::session::v1::why_signed_out_request::Which;
use kindred_wire::pb::session::v1::{EndReason, Level, ValidateRequest};
use kindred_wire::reason::Reason;
use kindred_wire::shards::ShardError;
use kindred_wire::status::{metadata, tombstone};

fn assert_send<T: Send>(value: T) -> T {
    value
}

#[tokio::test]
async fn links_from_three_regions_keep_siblings() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    assert_eq!(phone.home_region, "east");
    let mut members = vec![phone.clone()];
    for region in REGIONS {
        let (companion, receipt) = cluster.link(region, &mut phone).await;
        assert_eq!(receipt.version_after, receipt.version_before + 1);
        assert_eq!(receipt.sessions_before, members.iter().map(|m| m.session).collect::<Vec<_>>());
        members.push(companion);
        assert_eq!(receipt.sessions_after, members.iter().map(|m| m.session).collect::<Vec<_>>());
    }
    let client = cluster.client(&["north"]);
    for member in &members {
        for level in [Level::Local, Level::Linearizable] {
            let reply = client.validate(validate_request(member, level)).await.unwrap();
            assert!(matches!(reply.verdict, Some(Verdict::Valid(_))), "{reply:?}");
            assert_eq!(reply.set_version, 4);
        }
    }
    let listed = client.sessions(&phone.account, "").await.unwrap();
    assert_eq!((listed.sessions.len(), listed.home_region.as_str()), (4, "east"));
    let account = client.account(&phone.account, "no such region").await.unwrap();
    assert_eq!((account.sessions, account.companions, account.companion_limit), (4, 3, 4));
    assert_eq!(account.set_digest, listed.set_digest);
}

#[tokio::test]
async fn watch_reports_each_step_and_envelope_needs_device_key() {
    let (cluster, mut phone) = Cluster::with_account("").await;
    let client = cluster.client(&["east"]);
    let device = cluster.device();
    let opened = client.open(&device, &Requester::default(), cluster.request()).await.unwrap();
    let qr = kindred_client::Qr::parse(&opened.qr_payload).unwrap();
    let ticket = qr.ticket().unwrap();
    let by_key = || Access::Proof(device.sign_watch(cluster.request(), &ticket));
    let mut signed = client.watch_ticket(&ticket, by_key());
    let mut secret = client.watch_ticket(&ticket, Access::WatchSecret(opened.watch_secret.clone()));

    let first = signed.next().await.unwrap().unwrap();
    assert!(matches!(first.event, Some(Event::Offered(offered)) if offered.qr_payload == opened.qr_payload));
    secret.next().await.unwrap().unwrap();
    cluster.advance(60_000);
    let second = signed.next().await.unwrap().unwrap();
    let Some(Event::Offered(offered)) = second.event else { panic!("{second:?}") };
    assert_ne!(offered.reference, opened.reference);
    assert_eq!(second.ticket_ttl_ms, 100_000);
    // The previous reference is still accepted, for a scan made just before it rotated.
    client.scan(&mut phone, &qr.reference, cluster.request()).await.unwrap();
    assert!(matches!(signed.next().await.unwrap().unwrap().event, Some(Event::Scanned(_))));

    // Pause the saga after the link is committed and before the ticket is settled.
    cluster.groups.set_auto_deliver(false);
    let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: vec![5; 9] };
    let receipt = client.approve(&phone, &approval, cluster.request()).await.unwrap();
    assert!(matches!(signed.next().await.unwrap().unwrap().event, Some(Event::Approved(_))));
    cluster.groups.set_auto_deliver(true);
    for (watch, envelope) in [(&mut signed, vec![5; 9]), (&mut secret, vec![])] {
        let linked = loop {
            if let Some(Event::Linked(linked)) = watch.next().await.unwrap().unwrap().event {
                break linked;
            }
        };
        assert_eq!((linked.session.as_ref(), linked.envelope.to_vec()), (receipt.session.as_bytes(), envelope));
        assert_eq!(watch.next().await.unwrap(), None);
    }
    assert_eq!(*cluster.failpoints.0.lock(), ["ticket.approved", "link.committed", "ticket.settled", "ticket.settled"]);

    for (access, reason) in [
        (Access::WatchSecret(raw(&[0; 32])), Reason::ProofInvalid),
        (Access::Proof(cluster.device().sign_watch(cluster.request(), &ticket)), Reason::ProofInvalid),
        (Access::Proof(device.sign_cancel(cluster.request(), &ticket)), Reason::ProofInvalid),
    ] {
        assert_eq!(refusal_reason(client.watch_ticket(&ticket, access).next().await), reason);
    }
}

#[tokio::test]
async fn approval_retried_on_another_node_gets_same_receipt() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (_, approval) = cluster.open_and_scan("north", &mut phone).await;
    let message = cluster.client(&["north"]).approval(&phone, &approval, cluster.request());
    let mut receipts = Vec::new();
    for region in REGIONS {
        receipts.push(cluster.client(&[region]).send_approval(message.clone()).await.unwrap());
    }
    assert!(receipts.windows(2).all(|pair| pair[0] == pair[1]));
    assert_eq!(cluster.client(&["north"]).sessions(&phone.account, "west").await.unwrap().sessions.len(), 2);
    // Reusing the request id with other arguments is refused.
    let other = Approve { envelope: vec![1], ..approval };
    let mut reused = cluster.client(&["north"]).approval(&phone, &other, cluster.request());
    reused.proof = Some(phone.sign_approve(
        kindred_core::id::RequestId::from_slice(&message.proof.unwrap().request_id).unwrap(),
        &kindred_wire::convert::decode_approval(reused.approval.clone()).unwrap(),
    ));
    assert_eq!(refusal_reason(cluster.client(&["east"]).send_approval(reused).await), Reason::RequestIdReused);
}

#[tokio::test]
async fn lost_reply_links_once() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (_, approval) = cluster.open_and_scan("north", &mut phone).await;
    let shard = cluster.groups.account_shard("west", &phone.account);
    let busy = ShardError::Overloaded { retry_after_ms: 20 };
    cluster.groups.fail_submits(
        shard,
        &[
            (FailAt::Before, busy),
            (FailAt::After, ShardError::OutcomeUnknown),
            (FailAt::Before, ShardError::OutcomeUnknown),
        ],
    );
    let receipt = cluster.client(&["east"]).approve(&phone, &approval, cluster.request()).await.unwrap();
    let listed = cluster.client(&["east"]).sessions(&phone.account, "").await.unwrap();
    assert_eq!((listed.sessions.len(), listed.set_version), (2, receipt.version_after));
}

#[tokio::test]
async fn link_timeout_is_unknown_and_retry_resolves_it() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (_, approval) = cluster.open_and_scan("north", &mut phone).await;
    let shard = cluster.groups.account_shard("west", &phone.account);
    cluster.groups.fail_submits(shard, &[(FailAt::Before, ShardError::DiskFull); 10]);
    let client = cluster.no_retry("east");
    let message = client.approval(&phone, &approval, cluster.request());
    assert_eq!(refusal_reason(client.send_approval(message.clone()).await), Reason::OutcomeUnknown);
    assert_eq!(client.send_approval(message).await.unwrap().sessions_after.len(), 2);
}

#[tokio::test]
async fn client_fails_over_to_another_node() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north", "east"]);
    let mut watch = client.watch_account(&phone.account, 0, "");
    assert!(matches!(watch.next().await.unwrap(), AccountEvent::Change(change) if change.version == 1));
    cluster.stop("north");
    let (_, approval) = cluster.open_and_scan("east", &mut phone).await;
    let receipt = assert_send(client.approve(&phone, &approval, cluster.request())).await.unwrap();
    let AccountEvent::Change(change) = watch.next().await.unwrap() else { panic!("expected a change event") };
    assert_eq!((change.version, change.added[0].session.as_ref()), (2, receipt.session.as_bytes()));
}

#[tokio::test]
async fn link_at_limit_is_refused_without_eviction() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    client.set_limit(&phone, 1, cluster.request()).await.unwrap();
    let (first, _) = cluster.link("north", &mut phone).await;
    let (device, approval) = cluster.open_and_scan("east", &mut phone).await;
    let error = client.approve(&phone, &approval, cluster.request()).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::CompanionLimitReached));
    assert_eq!((error.number("now"), error.number("max")), (Some(1), Some(1)));
    let mut watch =
        client.watch_ticket(&approval.ticket, Access::Proof(device.sign_watch(cluster.request(), &approval.ticket)));
    let event = watch.next().await.unwrap().unwrap().event;
    let Some(Event::Refused(refusal)) = event else { panic!("{event:?}") };
    assert_eq!((refusal.reason(), refusal.metadata["max"].as_str()), (PbReason::CompanionLimitReached, "1"));
    let reply = client.validate(validate_request(&first, Level::Linearizable)).await.unwrap();
    assert!(matches!(reply.verdict, Some(Verdict::Valid(_))));
    assert_eq!(refusal_reason(client.set_limit(&phone, 65, cluster.request()).await), Reason::InvalidRequest);
    assert_eq!(refusal_reason(client.set_limit(&first, 2, cluster.request()).await), Reason::CallerNotAllowed);
}

#[tokio::test]
async fn terminal_ticket_states_reach_both_sides() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);

    let (device, approval) = cluster.open_and_scan("east", &mut phone).await;
    let mut bob = cluster.register("bob", "east").await;
    client.deny(&phone, &approval.ticket, cluster.request()).await.unwrap();
    assert_eq!(refusal_reason(client.approve(&phone, &approval, cluster.request()).await), Reason::TicketDenied);
    let Some(Cancelled::Refused(refusal)) =
        client.cancel(&device, &approval.ticket, cluster.request()).await.unwrap().outcome
    else {
        panic!("expected the earlier denial")
    };
    assert_eq!(refusal.reason(), PbReason::TicketDenied);

    let (device, approval) = cluster.open_and_scan("east", &mut phone).await;
    let outcome = client.cancel(&device, &approval.ticket, cluster.request()).await.unwrap().outcome;
    assert!(matches!(outcome, Some(Cancelled::Cancelled(_))));
    assert_eq!(refusal_reason(client.approve(&phone, &approval, cluster.request()).await), Reason::TicketCancelled);

    let device = cluster.device();
    let opened = client.open(&device, &Requester::default(), cluster.request()).await.unwrap();
    client.scan(&mut phone, &opened.reference, cluster.request()).await.unwrap();
    assert_eq!(
        refusal_reason(client.scan(&mut bob, &opened.reference, cluster.request()).await),
        Reason::TicketAlreadyUsed
    );
    cluster.advance(160_000);
    assert_eq!(
        refusal_reason(client.scan(&mut phone, &opened.reference, cluster.request()).await),
        Reason::TicketExpired
    );
    assert_eq!(refusal_reason(client.scan(&mut phone, &[0; 34], cluster.request()).await), Reason::TicketNotFound);
    assert_eq!(refusal_reason(client.scan(&mut phone, &[0; 9], cluster.request()).await), Reason::InvalidRequest);
}

#[tokio::test]
async fn qr_code_survives_key_rotation_but_not_retirement() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let operator = cluster.client(&[OPS]);
    let active_key = async || {
        let is_match = |key: &RegionKey| key.region == "north" && key.purpose() == KeyPurpose::Tickets;
        let keys = operator.region_keys().await.unwrap().into_iter().filter(is_match);
        keys.filter(|key| key.state() == KeyState::Active).map(|key| key.name).next().unwrap()
    };
    let device = cluster.device();
    let request = cluster.request();
    let opened = client.open(&device, &Requester::default(), request).await.unwrap();
    let before = active_key().await;
    operator.rotate_region_key(&before, true).await.unwrap();
    assert_ne!(active_key().await, before);
    let again = client.open(&device, &Requester::default(), request).await.unwrap();
    assert_eq!((&again.qr_payload, &again.watch_secret), (&opened.qr_payload, &opened.watch_secret));
    client.scan(&mut phone, &opened.reference, cluster.request()).await.unwrap();

    let device = cluster.device();
    let request = cluster.request();
    let opened = client.open(&device, &Requester::default(), request).await.unwrap();
    operator.retire_region_key(&active_key().await).await.unwrap();
    let scan = client.scan(&mut phone, &opened.reference, cluster.request()).await;
    assert_eq!(refusal_reason(scan), Reason::TicketNotFound);
    let ticket = kindred_core::id::TicketId::from_slice(&opened.ticket).unwrap();
    let event = client.watch_ticket_as(&device, &ticket, cluster.request()).next().await.unwrap().unwrap().event;
    assert!(matches!(&event, Some(Event::Refused(why)) if why.reason() == PbReason::NewTicket), "{event:?}");
    let by_secret = client.watch_ticket(&ticket, Access::WatchSecret(opened.watch_secret.clone())).next().await;
    assert_eq!(refusal_reason(by_secret), Reason::ProofInvalid, "a secret derived from a retired key proves nothing");
    assert_eq!(refusal_reason(client.open(&device, &Requester::default(), request).await), Reason::NewTicket);
    assert!(client.open(&device, &Requester::default(), cluster.request()).await.is_ok());
    let verdict = client.validate(validate_request(&phone, Level::Linearizable)).await.unwrap().verdict;
    assert!(matches!(verdict, Some(Verdict::Valid(_))), "sessions are unaffected");
}

#[tokio::test]
async fn approved_ticket_is_either_cancelled_or_linked() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.no_retry("north");
    let shard = cluster.groups.account_shard("west", &phone.account);

    // The frontend cannot reach the account's shard, and the companion cancels in the meantime.
    let (device, approval) = cluster.open_and_scan("east", &mut phone).await;
    cluster.groups.fail_submits(shard, &[(FailAt::Before, ShardError::Unavailable { retry_after_ms: 1_000 })]);
    let message = client.approval(&phone, &approval, cluster.request());
    let (approved, cancelled) = tokio::join!(client.send_approval(message.clone()), async {
        tokio::time::sleep(std::time::Duration::from_millis(200)).await;
        client.cancel(&device, &approval.ticket, cluster.request()).await
    });
    assert!(matches!(cancelled.unwrap().outcome, Some(Cancelled::Cancelled(_))));
    assert_eq!(refusal_reason(approved), Reason::TicketCancelled);
    assert_eq!(client.sessions(&phone.account, "").await.unwrap().sessions.len(), 1);

    let (device, approval) = cluster.open_and_scan("east", &mut phone).await;
    cluster.groups.set_auto_deliver(false);
    let receipt = client.approve(&phone, &approval, cluster.request()).await.unwrap();
    let outcome = client.cancel(&device, &approval.ticket, cluster.request()).await.unwrap().outcome;
    let Some(Cancelled::Linked(linked)) = outcome else { panic!("expected the earlier link: {outcome:?}") };
    assert_eq!(linked.session.as_ref(), receipt.session.as_bytes());
}

#[tokio::test]
async fn tombstone_signs_out_only_its_session() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (one, _) = cluster.link("north", &mut phone).await;
    let (two, _) = cluster.link("east", &mut phone).await;
    let client = cluster.client(&["north"]);
    // A quarantined companion may end only itself.
    assert_eq!(refusal_reason(client.unlink(&two, &one.session, cluster.request()).await), Reason::QuarantinedActor);
    let request = cluster.request();
    let ended = client.unlink(&phone, &one.session, request).await.unwrap();
    let again = client.unlink(&phone, &one.session, request).await.unwrap();
    assert_eq!((ended.already_ended, &ended), (false, &again));
    assert!(client.unlink(&phone, &one.session, cluster.request()).await.unwrap().already_ended);
    let tomb = ended.tombstone.unwrap();
    assert_eq!(tomb.reason(), EndReason::UserUnlinkedFromPrimary);

    let reply = client.validate(validate_request(&one, Level::Linearizable)).await.unwrap();
    assert!(matches!(reply.verdict, Some(Verdict::SignedOut(out)) if out.tombstone.as_ref() == Some(&tomb)));
    for which in [Which::Session(raw(one.session.as_bytes())), Which::DeviceKey(raw(one.device.key().as_bytes()))] {
        let why = client.why(&phone.account, which, "").await.unwrap().answer;
        assert_eq!(why, Some(Why::Ended(tomb.clone())));
    }
    // An ended session gets UNAUTHENTICATED with its tombstone, for account commands and scans alike.
    let error = client.unlink(&one, &two.session, cluster.request()).await.unwrap_err();
    assert_eq!(
        (error.reason(), error.status().unwrap().code()),
        (Some(Reason::SignedOut), tonic::Code::Unauthenticated)
    );
    assert_eq!(tombstone(error.status().unwrap()), Some(tomb));
    let opened = client.open(&cluster.device(), &Requester::default(), cluster.request()).await.unwrap();
    let mut old_device = one.clone();
    assert_eq!(
        refusal_reason(client.scan(&mut old_device, &opened.reference, cluster.request()).await),
        Reason::SignedOut
    );
    // A caller with the wrong key learns nothing.
    old_device.device = cluster.device();
    assert_eq!(
        refusal_reason(client.scan(&mut old_device, &opened.reference, cluster.request()).await),
        Reason::ProofInvalid
    );
    assert_eq!(refusal_reason(client.unlink(&old_device, &two.session, cluster.request()).await), Reason::ProofInvalid);
}

#[tokio::test]
async fn unlink_others_voids_earlier_approvals() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let (one, _) = cluster.link("north", &mut phone).await;
    let (_, stale) = cluster.open_and_scan("east", &mut phone).await;
    let client = cluster.client(&["north"]);
    let mut keeper = phone.clone();
    let request = cluster.request();
    let reply = client.unlink_others(&mut keeper, request).await.unwrap();
    assert_eq!(reply.tombstones.len(), 1);
    assert_eq!(reply.tombstones[0].session.as_ref().unwrap().session, raw(one.session.as_bytes()));
    // A retry gets the stored reply, although the set has changed.
    assert_eq!(client.unlink_others(&mut phone.clone(), request).await.unwrap(), reply);
    let error = client.approve(&phone, &stale, cluster.request()).await.unwrap_err();
    assert_eq!((error.reason(), error.number("auth_epoch")), (Some(Reason::EpochChanged), Some(reply.auth_epoch)));
    // Only the session itself can learn the new epoch from a scan.
    let mut forged = phone.sign_scan(cluster.request(), &[0; 34]);
    forged.signature = raw(&[0; 64]);
    let scan = kindred_wire::pb::pairing::v1::ScanTicketRequest {
        proof: Some(forged),
        reference: raw(&[0; 34]),
        ..Default::default()
    };
    let mut pairing = kindred_wire::pb::pairing::v1::pairing_client::PairingClient::new(cluster.channel("north"));
    assert_eq!(Reason::of(&pairing.scan_ticket(scan).await.unwrap_err()), Some(Reason::ProofInvalid));
    // The client picks up the new epoch on its next scan.
    assert_eq!(phone.auth_epoch, reply.auth_epoch - 1);
    cluster.link("north", &mut phone).await;
    assert_eq!(phone.auth_epoch, reply.auth_epoch);
}

#[tokio::test]
async fn shard_failure_gives_undetermined() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let undetermined = async |request: ValidateRequest, reason: PbReason| {
        let reply = client.validate(request).await.unwrap();
        let Some(Verdict::Undetermined(verdict)) = &reply.verdict else { panic!("{reply:?}") };
        assert_eq!(verdict.reason(), reason);
        assert!(verdict.retry_after_ms > 0);
    };
    let shard = cluster.groups.account_shard("west", &phone.account);
    for (error, reason) in [
        (ShardError::Unavailable { retry_after_ms: 9 }, PbReason::ShardUnavailable),
        (ShardError::Overloaded { retry_after_ms: 9 }, PbReason::Overloaded),
        (ShardError::OutcomeUnknown, PbReason::OutcomeUnknown),
        (ShardError::DiskFull, PbReason::DiskFull),
    ] {
        cluster.groups.fail_queries(shard, Some(error));
        undetermined(validate_request(&phone, Level::Local), reason).await;
    }
    cluster.groups.fail_queries(shard, None);
    undetermined(
        ValidateRequest { min_set_version: 9, ..validate_request(&phone, Level::Local) },
        PbReason::ShardUnavailable,
    )
    .await;
    phone.session.0[0] ^= 1;
    undetermined(validate_request(&phone, Level::Linearizable), PbReason::SessionUnknown).await;
    let no_account = ValidateRequest { account: raw(b"nobody"), ..validate_request(&phone, Level::Linearizable) };
    undetermined(no_account, PbReason::AccountNotFound).await;
    let short = ValidateRequest { session: raw(b"short"), ..validate_request(&phone, Level::Local) };
    assert_eq!(refusal_reason(client.validate(short).await), Reason::InvalidRequest);
}

/// Fails a registration of `ann` after the claim is committed. Returns the id and a client that does not retry.
async fn interrupted_registration(
    cluster: &Cluster,
    device: &kindred_client::Device,
    request: RequestId,
) -> (AccountId, Client) {
    let account = AccountId::new(b"ann").unwrap();
    let shard = cluster.groups.account_shard("north", &account);
    cluster.groups.fail_submits(shard, &[(FailAt::Before, ShardError::OutcomeUnknown)]);
    let north = cluster.no_retry("north");
    let result = north.register(device, &account, &Device::default(), "", request).await;
    assert_eq!(refusal_reason(result.map(|r| r.1)), Reason::OutcomeUnknown);
    (account, north)
}

#[tokio::test]
async fn registration_is_idempotent() {
    let cluster = Cluster::start().await;
    let device = cluster.device();
    let request = cluster.request();
    let info = Device::default();
    let (account, north) = interrupted_registration(&cluster, &device, request).await;
    // A retry through another region derives the same claim and keeps its home region.
    let (member, reply) = cluster.client(&["west"]).register(&device, &account, &info, "", request).await.unwrap();
    assert_eq!((member.home_region.as_str(), reply.set_version), ("north", 1));
    let again = north.register(&device, &account, &info, "", request).await.unwrap().1;
    assert_eq!(again, reply);
    let other = north.register(&cluster.device(), &account, &info, "", cluster.request()).await;
    assert_eq!(refusal_reason(other.map(|r| r.1)), Reason::AccountExists);
    let error = north.account(&AccountId::new(b"bob").unwrap(), "east").await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::AccountNotFound));
    let error = north.register(&device, &account, &info, "nowhere", request).await.map(|r| r.1).unwrap_err();
    assert_eq!(metadata(error.status().unwrap())["field"], "home_region");
}

#[tokio::test]
async fn race_for_abandoned_claim_has_one_winner() {
    let cluster = Cluster::start().await;
    let (account, _) = interrupted_registration(&cluster, &cluster.device(), cluster.request()).await;
    let register = async |region| {
        let result = cluster
            .client(&[region])
            .register(&cluster.device(), &account, &Device::default(), region, cluster.request())
            .await;
        result.err().map(|error| error.reason())
    };
    let refusals = futures::future::join_all(["west", "east", "north"].map(register)).await;
    assert_eq!(refusals.into_iter().flatten().collect::<Vec<_>>(), [Some(Reason::AccountExists); 2]);
}

#[tokio::test]
async fn abandoned_claim_does_not_reserve_id() {
    let cluster = Cluster::start().await;
    let old_device = cluster.device();
    let request = cluster.request();
    let info = Device::default();
    let (account, north) = interrupted_registration(&cluster, &old_device, request).await;
    // The app was reinstalled and has a new key. The claim's home region is kept.
    let phone = cluster.device();
    let again = cluster.request();
    let west = cluster.client(&["west"]);
    let (member, reply) = west.register(&phone, &account, &info, "west", again).await.unwrap();
    assert_eq!((member.home_region.as_str(), reply.set_version), ("north", 1));
    assert_eq!(
        west.register(&phone, &account, &info, "west", again).await.unwrap().1,
        reply,
        "a retry gets the same reply"
    );
    // The first device retries too late and changes nothing.
    assert_eq!(
        refusal_reason(north.register(&old_device, &account, &info, "", request).await.map(|r| r.1)),
        Reason::AccountExists
    );
    assert_eq!(west.sessions(&account, "").await.unwrap().sessions.len(), 1);
}

#[tokio::test]
async fn account_watch_is_gapless_and_sends_heartbeats() {
    let (cluster, mut phone) = Cluster::with_account("west").await;
    let client = cluster.client(&["north"]);
    let mut watch = client.watch_account(&phone.account, 0, "");
    let (one, _) = cluster.link("north", &mut phone).await;
    client.unlink(&phone, &one.session, cluster.request()).await.unwrap();
    for version in 1..=3 {
        let AccountEvent::Change(change) = watch.next().await.unwrap() else {
            panic!("missing the change for version {version}")
        };
        assert_eq!((change.version, change.added.len() + change.ended.len()), (version, 1));
    }
    let listed = client.sessions(&phone.account, "").await.unwrap();
    cluster.advance(30_000);
    let AccountEvent::Heartbeat(heartbeat) = watch.next().await.unwrap() else { panic!("no heartbeat") };
    assert_eq!((heartbeat.set_version, heartbeat.set_digest), (3, listed.set_digest));
    let error = client.watch_account(&phone.account, 99, "").next().await.unwrap_err();
    assert_eq!((error.reason(), error.number("current")), (Some(Reason::SetVersionConflict), Some(3)));
}
