//! The revocation feed delivers every ended session through every node, also across node failures.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use kindred_cli::launcher::Signal;
use kindred_client::revocations::{EndReason, Feed, News};
use kindred_client::{Approve, Client, Member, Operator};
use kindred_core::id::SessionId;
use kindred_tests::cluster::files;
use kindred_tests::people::about;
use kindred_tests::{Cluster, Options, People, REGIONS, SOON, eventually, story};
use kindred_wire::net::Tcp;
use kindred_wire::tls::Tls;
use tokio::sync::mpsc;
use tokio::time::timeout;

type Ends = Vec<(SessionId, EndReason)>;

/// A feed subscriber that acknowledges every event immediately.
struct Gateway(mpsc::UnboundedReceiver<(SessionId, EndReason)>);

impl Gateway {
    /// Subscribes at the current end of the feed.
    async fn start(client: &Client) -> Self {
        let mut feed = Feed::follow(client, BTreeMap::new());
        while feed.positions().len() < REGIONS.len() {
            timeout(SOON, feed.next()).await.expect("timed out waiting for the feed");
        }
        feed.applied();
        let (told, hears) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            while !told.is_closed() {
                let news = feed.next().await;
                feed.applied();
                match news {
                    News::Ended { sessions, .. } => {
                        for ended in sessions {
                            let _ = told.send((ended.session, ended.reason));
                        }
                    }
                    News::Snapshot { sessions, .. } => assert!(sessions.is_empty(), "unexpected sessions in a snapshot"),
                    News::Suspended { .. } | News::Alive { .. } => {}
                }
            }
        });
        Self(hears)
    }

    async fn hears(&mut self, count: usize) -> Ends {
        let mut ends = Vec::new();
        while ends.len() < count {
            ends.push(
                timeout(SOON, self.0.recv()).await.expect("timed out waiting for a revocation").expect("the subscriber task exited"),
            );
        }
        ends
    }
}

/// Ends sessions in every way that is possible on the first day. Returns the expected revocations.
async fn end_all(cluster: &Cluster, people: &People, client: &Client) -> Ends {
    let ops = Arc::new(Tls::new(Arc::new(Tcp), files(&cluster.tls(), "operator")).unwrap());
    let ops = Client::connect(ops, &[cluster.nodes[1].gateway.clone()]).unwrap();
    let mut phone = people.register(client, "ann", REGIONS[0]).await.unwrap();
    client.set_limit(&phone, 9, people.request()).await.unwrap();
    let mut linked: Vec<Member> = Vec::new();
    for _ in 0..7 {
        linked.push(people.link(&mut phone, client, client).await.unwrap().member);
    }
    let operator = || Operator { client: &ops, account: &phone.account, request: people.request() };
    let [own, unlinked, revoked, stolen, replaced, others, _] = &linked[..] else { panic!("expected seven companions") };
    let mut ends = Vec::new();
    client.unlink(own, &own.session, people.request()).await.unwrap();
    ends.push((own.session, EndReason::SelfLogout));
    client.unlink(&phone, &unlinked.session, people.request()).await.unwrap();
    ends.push((unlinked.session, EndReason::UserUnlinkedFromPrimary));
    operator().unlink(&revoked.session, false).await.unwrap();
    ends.push((revoked.session, EndReason::AdminRevoked));
    operator().unlink(&stolen.session, true).await.unwrap();
    ends.push((stolen.session, EndReason::CredentialCompromised));

    let shown = people.open(client).await.unwrap();
    client.scan(&mut phone, &shown.qr.reference, people.request()).await.unwrap();
    let approve = Approve { replaces: Some(replaced.session), ..shown.approve().unwrap() };
    let newest = client.approve(&phone, &approve, people.request()).await.unwrap().session;
    ends.push((replaced.session, EndReason::ReplacedByLink));

    client.unlink_others(&mut phone, people.request()).await.unwrap();
    ends.extend([others.session, linked[6].session, newest].map(|session| (session, EndReason::LogoutOthers)));
    let last = people.link(&mut phone, client, client).await.unwrap().member.session;
    let (next, _) =
        client.replace_primary(&phone, &people.device(), &about("phone"), false, people.request()).await.unwrap();
    ends.extend([phone.session, last].map(|session| (session, EndReason::PrimaryReplaced)));
    let gone = client.delete_account(&next, people.request()).await.unwrap();
    assert!(gone.position.is_some(), "the reply has a position for Await");
    ends.push((next.session, EndReason::AccountDeleted));
    ends
}

#[tokio::test]
async fn every_end_is_heard_at_other_nodes_once_and_in_order_whoever_dies() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let client = cluster.client(&[0, 1]).unwrap();
        let people = People::new(&client).await.unwrap();
        let mut near = Gateway::start(&cluster.client(&[1]).unwrap()).await;
        let mut far = Gateway::start(&cluster.client(&[2, 0]).unwrap()).await;

        let ends = end_all(&cluster, &people, &client).await;
        assert_eq!(near.hears(ends.len()).await, ends);
        assert_eq!(far.hears(ends.len()).await, ends);

        let mut phone = people.register(&client, "bob", REGIONS[1]).await.unwrap();
        let unlink = async |phone: &mut Member| {
            let companion = people.link(phone, &client, &client).await.unwrap().member.session;
            let reply = client.unlink(phone, &companion, people.request()).await.unwrap();
            ((companion, EndReason::UserUnlinkedFromPrimary), reply.position.unwrap())
        };
        let (first, position) = unlink(&mut phone).await;
        let heard = client.await_applied(position, 0, 10_000).await.unwrap();
        assert_eq!((heard.applied, heard.watching, heard.reached, heard.silent_nodes), (2, 2, true, 0));

        // One subscriber's node is killed, and the subscriber resumes on another node.
        cluster.nodes[2].kill();
        let mut missed = vec![first];
        let mut last = position;
        for _ in 0..3 {
            let (end, position) = unlink(&mut phone).await;
            missed.push(end);
            last = position;
        }
        assert_eq!(near.hears(4).await, missed);
        assert_eq!(far.hears(4).await, missed);
        let heard = client.await_applied(last, 2, 10_000).await.unwrap();
        assert_eq!((heard.applied, heard.reached), (2, true));
        let all = client.await_applied(last, 0, 100).await.unwrap();
        assert_eq!((all.reached, all.silent_nodes), (false, 1), "the subscribers of an unreachable node are unknown");
        assert!(near.0.is_empty() && far.0.is_empty(), "a revocation was delivered twice");
    })
    .await;
}

#[tokio::test]
async fn a_node_that_is_cut_off_tells_how_old_its_knowledge_is() {
    story(async {
        let cluster = Cluster::start(Options::default()).await.unwrap();
        let mut feed = Feed::follow(&cluster.client(&[2]).unwrap(), BTreeMap::new());
        let mut age = async |is_it: fn(u64) -> bool| {
            eventually("a heartbeat with the expected age", SOON, async || match timeout(Duration::from_secs(9), feed.next()).await {
                Ok(News::Alive { age_ms, .. }) if is_it(age_ms) => Ok(()),
                other => Err(format!("{other:?}")),
            })
            .await
            .unwrap();
        };
        age(|age_ms| age_ms < 1_000).await;
        cluster.nodes[0].signal(Signal::STOP).unwrap();
        cluster.nodes[1].signal(Signal::STOP).unwrap();
        age(|age_ms| age_ms > 4_000).await;
        cluster.nodes[0].signal(Signal::CONT).unwrap();
        cluster.nodes[1].signal(Signal::CONT).unwrap();
        age(|age_ms| age_ms < 1_000).await;
    })
    .await;
}
