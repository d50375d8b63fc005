//! The revocation feed delivers every ended session through every node, also across node failures.

use std::collections::BTreeMap;
use std::time::Duration;

use kindred_client::revocations::{EndReason, Feed, FeedEvent};
use kindred_client::{Approve, Client, LinkedDevice, Operator};
use kindred_core::id::SessionId;
use kindred_launcher::Signal;
use kindred_tests::users::device_info;
use kindred_tests::{Cluster, REGIONS, TestUsers, WAIT_TIMEOUT, run_test};
use tokio::sync::mpsc;
use tokio::time::timeout;

use crate::support::{client_as, start, wait_for};

type Revocations = Vec<(SessionId, EndReason)>;

/// A feed subscriber that acknowledges every event immediately.
struct Gateway(mpsc::UnboundedReceiver<(SessionId, EndReason)>);

impl Gateway {
    /// Subscribes at the current end of the feed.
    async fn start(client: &Client) -> Self {
        let mut feed = Feed::follow(client, BTreeMap::new());
        while feed.positions().len() < REGIONS.len() {
            timeout(WAIT_TIMEOUT, feed.next()).await.expect("timed out waiting for the feed");
        }
        feed.applied();
        let (sender, receiver) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while !sender.is_closed() {
                let event = feed.next().await;
                feed.applied();
                match event {
                    FeedEvent::Ended { sessions, .. } => {
                        for ended in sessions {
                            let _ = sender.send((ended.session, ended.reason));
                        }
                    }
                    FeedEvent::Snapshot { sessions, .. } => {
                        assert!(sessions.is_empty(), "unexpected sessions in a snapshot")
                    }
                    FeedEvent::Suspended { .. } | FeedEvent::Alive { .. } => {}
                }
            }
        });
        Self(receiver)
    }

    async fn receive(&mut self, count: usize) -> Revocations {
        let mut revocations = Vec::new();
        while revocations.len() < count {
            let next = timeout(WAIT_TIMEOUT, self.0.recv()).await.expect("timed out waiting for a revocation");
            revocations.push(next.expect("the subscriber task exited"));
        }
        revocations
    }
}

/// Ends sessions in every way that is possible for a new account. Returns the expected revocations.
async fn end_all(cluster: &Cluster, users: &TestUsers, client: &Client) -> Revocations {
    let ops = client_as(cluster, "operator");
    let mut phone = users.register(client, "ann", REGIONS[0]).await.unwrap();
    client.set_limit(&phone, 9, users.request_id()).await.unwrap();
    let mut linked: Vec<LinkedDevice> = Vec::new();
    for _ in 0..7 {
        linked.push(users.link(&mut phone, client, client).await.unwrap().companion);
    }
    let operator = || Operator { client: &ops, account: &phone.account, request: users.request_id() };
    let [own, unlinked, revoked, stolen, replaced, others, _] = &linked[..] else {
        panic!("expected seven companions")
    };
    let mut revocations = Vec::new();
    client.unlink(own, &own.session, users.request_id()).await.unwrap();
    revocations.push((own.session, EndReason::SelfLogout));
    client.unlink(&phone, &unlinked.session, users.request_id()).await.unwrap();
    revocations.push((unlinked.session, EndReason::UserUnlinkedFromPrimary));
    operator().unlink(&revoked.session, false).await.unwrap();
    revocations.push((revoked.session, EndReason::AdminRevoked));
    operator().unlink(&stolen.session, true).await.unwrap();
    revocations.push((stolen.session, EndReason::CredentialCompromised));

    let pending = users.open(client).await.unwrap();
    client.scan(&mut phone, &pending.qr.reference, users.request_id()).await.unwrap();
    let approve = Approve { replaces: Some(replaced.session), ..pending.approve().unwrap() };
    let newest = client.approve(&phone, &approve, users.request_id()).await.unwrap().session;
    revocations.push((replaced.session, EndReason::ReplacedByLink));

    client.unlink_others(&mut phone, users.request_id()).await.unwrap();
    revocations.extend([others.session, linked[6].session, newest].map(|session| (session, EndReason::LogoutOthers)));
    let last = users.link(&mut phone, client, client).await.unwrap().companion.session;
    let (next, _) = client
        .replace_primary(&phone, &users.new_device(), &device_info("phone"), false, users.request_id())
        .await
        .unwrap();
    revocations.extend([phone.session, last].map(|session| (session, EndReason::PrimaryReplaced)));
    let gone = client.delete_account(&next, users.request_id()).await.unwrap();
    assert!(gone.position.is_some(), "the reply has a position for Await");
    revocations.push((next.session, EndReason::AccountDeleted));
    revocations
}

#[tokio::test]
async fn revocations_arrive_once_and_in_order_across_failover() {
    run_test(async {
        let mut cluster = start().await;
        let client = cluster.client(&[0, 1]).unwrap();
        let users = TestUsers::new(&client).await.unwrap();
        let mut near = Gateway::start(&cluster.client(&[1]).unwrap()).await;
        let mut far = Gateway::start(&cluster.client(&[2, 0]).unwrap()).await;

        let revocations = end_all(&cluster, &users, &client).await;
        assert_eq!(near.receive(revocations.len()).await, revocations);
        assert_eq!(far.receive(revocations.len()).await, revocations);

        let mut phone = users.register(&client, "bob", REGIONS[1]).await.unwrap();
        let unlink = async |phone: &mut LinkedDevice| {
            let companion = users.link(phone, &client, &client).await.unwrap().companion.session;
            let reply = client.unlink(phone, &companion, users.request_id()).await.unwrap();
            ((companion, EndReason::UserUnlinkedFromPrimary), reply.position.unwrap())
        };
        let (first, position) = unlink(&mut phone).await;
        let acks = client.await_applied(position, 0, 10_000).await.unwrap();
        assert_eq!((acks.applied, acks.watching, acks.reached, acks.silent_nodes), (2, 2, true, 0));

        // One subscriber's node is killed, and the subscriber resumes on another node.
        cluster.nodes[2].kill();
        let mut missed = vec![first];
        let mut last = position;
        for _ in 0..3 {
            let (end, position) = unlink(&mut phone).await;
            missed.push(end);
            last = position;
        }
        assert_eq!(near.receive(4).await, missed);
        assert_eq!(far.receive(4).await, missed);
        let acks = client.await_applied(last, 2, 10_000).await.unwrap();
        assert_eq!((acks.applied, acks.reached), (2, true));
        let all = client.await_applied(last, 0, 100).await.unwrap();
        assert_eq!((all.reached, all.silent_nodes), (false, 1), "the subscribers of an unreachable node are unknown");
        assert!(near.0.is_empty() && far.0.is_empty(), "a revocation was delivered twice");
    })
    .await;
}

#[tokio::test]
async fn isolated_node_reports_its_staleness() {
    run_test(async {
        let cluster = start().await;
        let mut feed = Feed::follow(&cluster.client(&[2]).unwrap(), BTreeMap::new());
        let mut age = async |is_expected: fn(u64) -> bool| {
            wait_for("a heartbeat with the expected age", async || {
                let event = timeout(Duration::from_secs(9), feed.next()).await;
                println!("{event:?}");
                match event {
                    Ok(FeedEvent::Alive { age_ms, .. }) if is_expected(age_ms) => Ok(()),
                    other => Err(format!("{other:?}")),
                }
            })
            .await;
        };
        // The client cannot tell when a heartbeat arrived while it waited, so an age includes up to 1 s of waiting.
        let is_fresh = |age_ms| age_ms < 2_000;
        age(is_fresh).await;
        cluster.nodes[0].signal(Signal::STOP).unwrap();
        cluster.nodes[1].signal(Signal::STOP).unwrap();
        age(|age_ms| age_ms > 4_000).await;
        cluster.nodes[0].signal(Signal::CONT).unwrap();
        cluster.nodes[1].signal(Signal::CONT).unwrap();
        age(is_fresh).await;
    })
    .await;
}
