//! `Reconcile` through the real client, as a gateway, a companion and a primary. It never changes the session set.

use crate::support::{Cluster, REGIONS, refusal_reason};
use kindred_client::{LinkedDevice, View};
use kindred_core::id::{AccountId, Digest, SessionId};
use kindred_core::reconcile::{ClientView, Set};
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::reconcile_reply::Result as Comparison;
use kindred_wire::pb::session::v1::unexpected_session::Standing;
use kindred_wire::reason::Reason;
use kindred_wire::status::{metadata, tombstone};

fn result(reply: pb::ReconcileReply) -> Comparison {
    reply.result.unwrap()
}

/// The view of a client that has applied every change to the account.
async fn current_view(cluster: &Cluster, phone: &LinkedDevice) -> View {
    let client = cluster.client(&["west"]);
    let mut view = View::empty(&phone.account);
    let reply = client.reconcile(&phone.account, &view.by_digest(), "").await.unwrap();
    view.apply_reconcile(&reply).unwrap();
    view
}

#[tokio::test]
async fn view_catches_up_from_any_version() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let client = cluster.client(&["west"]);
    let mut views = vec![View::empty(&phone.account), current_view(&cluster, &phone).await];
    for region in REGIONS {
        cluster.link(region, &mut phone).await;
        views.push(current_view(&cluster, &phone).await);
    }
    let now = views.last().unwrap().clone();
    let state = cluster.groups.snapshot();
    for view in views {
        for claimed in [view.by_digest(), view.by_list()] {
            let reply = client.reconcile(&phone.account, &claimed, "").await.unwrap();
            let in_sync = matches!(reply.result, Some(Comparison::InSync(_)));
            assert_eq!(in_sync, view.version() == now.version(), "{claimed:?}");
            let mut updated = view.clone();
            updated.apply_reconcile(&reply).unwrap();
            assert_eq!(updated, now);
        }
    }
    let listed = client.sessions(&phone.account, "").await.unwrap();
    now.clone().list(&listed).unwrap();
    assert_eq!(cluster.groups.snapshot(), state, "Reconcile writes nothing");
}

#[tokio::test]
async fn diverged_view_gets_differences() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let (one, _) = cluster.link("north", &mut phone).await;
    let (two, _) = cluster.link("north", &mut phone).await;
    let client = cluster.client(&["north"]);
    client.unlink(&phone, &one.session, cluster.request()).await.unwrap();
    let now = current_view(&cluster, &phone).await;
    let state = cluster.groups.snapshot();

    let unknown = SessionId([9; 16]);
    let sessions = vec![(one.session, 2), (unknown, 3)];
    let claimed = ClientView { set_version: now.version(), set: Set::Sessions(sessions) };
    let reply = client.reconcile(&phone.account, &claimed, "").await.unwrap();
    let Comparison::Diverged(diverged) = result(reply.clone()) else { panic!("{reply:?}") };
    let missing: Vec<_> = diverged.missing.iter().map(|s| SessionId::from_slice(&s.session).unwrap()).collect();
    assert_eq!(missing, [phone.session, two.session]);
    let status = |at: usize| diverged.unexpected[at].standing.clone().unwrap();
    assert!(matches!(status(0), Standing::Ended(t) if t.reason() == pb::EndReason::UserUnlinkedFromPrimary));
    assert!(matches!(status(1), Standing::Unknown(_)), "an unknown session is not signed out");
    // A diverged view is replaced only when its owner adopts the snapshot.
    let mut view = View::from_parts(&phone.account, now.version(), Digest([7; 32]), [(unknown, 3)].into());
    view.apply_reconcile(&reply).unwrap();
    assert_eq!(view.digest(), &Digest([7; 32]));
    view.adopt(&diverged.snapshot.unwrap()).unwrap();
    assert_eq!(view, now);

    for version in [0, 1, now.version(), now.version() + 1, u64::MAX] {
        let claimed = ClientView { set_version: version, set: Set::Digest(Digest([7; 32])) };
        let reply = client.reconcile(&phone.account, &claimed, "").await.unwrap();
        let Comparison::Diverged(diverged) = result(reply) else { panic!("{version}") };
        assert!(diverged.digest.is_some() && diverged.snapshot.is_some(), "{version}");
    }
    assert_eq!(cluster.groups.snapshot(), state);
}

#[tokio::test]
async fn signed_list_missing_live_session_is_refused() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let before = current_view(&cluster, &phone).await;
    let (one, _) = cluster.link("north", &mut phone).await;
    let (two, _) = cluster.link("west", &mut phone).await;
    let now = current_view(&cluster, &phone).await;
    let state = cluster.groups.snapshot();
    let client = cluster.client(&["north"]);

    // A stale list from a primary that has not seen its new companions.
    let stale = client.reconcile_signed(&phone, &before.by_list(), cluster.request()).await.unwrap_err();
    assert_eq!(stale.reason(), Some(Reason::WouldDropSiblings));
    let details = metadata(stale.status().unwrap());
    assert_eq!(details["sessions"], format!("{},{}", one.session, two.session));
    assert_eq!(details["set_version"], now.version().to_string());
    assert_eq!(stale.status().unwrap().code(), tonic::Code::FailedPrecondition);
    // Unsigned, the same list is merely behind.
    let reply = client.reconcile(&phone.account, &before.by_list(), "").await.unwrap();
    assert!(matches!(result(reply), Comparison::Behind(_)));

    // Complete lists are compared, even if they have extra sessions.
    let reply = client.reconcile_signed(&phone, &now.by_list(), cluster.request()).await.unwrap();
    assert!(matches!(result(reply), Comparison::InSync(_)));
    let Set::Sessions(mut more) = now.by_list().set else { panic!() };
    more.push((SessionId([9; 16]), 9));
    let claimed = ClientView { set_version: now.version(), set: Set::Sessions(more) };
    let reply = client.reconcile_signed(&phone, &claimed, cluster.request()).await.unwrap();
    assert!(matches!(result(reply), Comparison::Diverged(_)));
    assert_eq!(cluster.groups.snapshot(), state, "a list is compared, never stored");
}

#[tokio::test]
async fn device_proof_is_verified() {
    let (cluster, mut phone) = Cluster::with_account("east").await;
    let stranger = cluster.register("bob", "east").await;
    let (companion, _) = cluster.link("north", &mut phone).await;
    let view = current_view(&cluster, &phone).await;
    let client = cluster.client(&["north"]);
    let signed = async |member: &LinkedDevice, claimed: &ClientView| {
        client.reconcile_signed(member, claimed, cluster.request()).await
    };
    // Any live device may send a digest. Only the primary may sign a list.
    assert!(signed(&companion, &view.by_digest()).await.is_ok());
    assert_eq!(refusal_reason(signed(&companion, &view.by_list()).await), Reason::CallerNotAllowed);
    // A wrong key, a wrong account and a wrong epoch.
    let forged = LinkedDevice { device: cluster.device(), ..phone.clone() };
    assert_eq!(refusal_reason(signed(&forged, &view.by_digest()).await), Reason::ProofInvalid);
    let foreign = LinkedDevice { account: phone.account.clone(), ..stranger.clone() };
    assert_eq!(refusal_reason(signed(&foreign, &view.by_digest()).await), Reason::ProofInvalid);
    let early = LinkedDevice { auth_epoch: 0, ..phone.clone() };
    assert_eq!(refusal_reason(signed(&early, &view.by_digest()).await), Reason::EpochChanged);
    // An ended session gets its tombstone, but only with the right key.
    client.unlink(&phone, &companion.session, cluster.request()).await.unwrap();
    let ended = signed(&companion, &view.by_digest()).await.unwrap_err();
    assert_eq!(ended.reason(), Some(Reason::SignedOut));
    assert!(tombstone(ended.status().unwrap()).is_some());
    let forged = LinkedDevice { device: cluster.device(), ..companion };
    assert_eq!(refusal_reason(signed(&forged, &view.by_digest()).await), Reason::ProofInvalid);
}

#[tokio::test]
async fn unknown_account_and_malformed_view_are_refused() {
    let (cluster, phone) = Cluster::with_account("east").await;
    let client = cluster.client(&["north"]);
    let no_account = AccountId::new(b"nobody").unwrap();
    let view = View::empty(&no_account);
    assert_eq!(refusal_reason(client.reconcile(&no_account, &view.by_digest(), "").await), Reason::AccountNotFound);
    let many = (0..257u16).map(|n| (SessionId([n.to_be_bytes()[1]; 16]), n.into())).collect::<Vec<_>>();
    for (sessions, field) in [(many.clone(), "sessions"), ([&many[..2], &many[..1]].concat(), "sessions.session")] {
        let claimed = ClientView { set_version: 1, set: Set::Sessions(sessions) };
        let refused = client.reconcile(&phone.account, &claimed, "").await.unwrap_err();
        assert_eq!(refused.reason(), Some(Reason::InvalidRequest));
        assert_eq!(metadata(refused.status().unwrap())["field"], field);
    }
}
