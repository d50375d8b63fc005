//! A node that lacks an account's shard answers every call about it, also while the shard's replicas move.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::sync::Arc;
use std::time::Duration;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use kindred_client::revocations::{Feed, FeedEvent};
use kindred_client::watch::AccountWatch;
use kindred_client::{Client, LinkedDevice, RetryPolicy};
use kindred_core::id::SessionId;
use kindred_launcher::free_ports;
use kindred_tests::http::get;
use kindred_tests::users::{Level, validate};
use kindred_tests::{TestUsers, ValidationResult, WAIT_TIMEOUT, run_test};
use kindred_wire::convert::raw;
use kindred_wire::net::{Net, Tcp, channel};
use kindred_wire::pb::admin::v1::NodeState;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event as TicketEvent;
use kindred_wire::pb::session::v1::GetNonceRequest;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::pb::session::v1::nonces_client::NoncesClient;
use kindred_wire::pb::session::v1::watch_account_reply::Event as AccountEvent;
use kindred_wire::tls::{Files, Tls};
use serde_json::Value;
use tokio::time::timeout;

use crate::custom_cluster::CustomCluster;
use crate::support::wait_for;

const NODES: [&str; 5] = ["eu-0", "eu-1", "eu-2", "eu-3", "eu-4"];
/// The node that all calls go to. It is drained, so it never gets the shard.
const FRONTEND: usize = 4;
/// The only shard with accounts and tickets.
const SHARD: u32 = 100;

fn net(cluster: &CustomCluster, holder: &str) -> Arc<dyn Net> {
    Arc::new(Tls::new(Arc::new(Tcp), Files::in_directory(&cluster.path("tls").join(holder))).unwrap())
}

fn client(cluster: &CustomCluster, holder: &str) -> Client {
    let attempt = Duration::from_secs(10);
    let pause = Duration::from_millis(200);
    let client = Client::connect(net(cluster, holder), &[cluster.nodes[FRONTEND].gateway.clone()]).unwrap();
    client.with_retry_policy(RetryPolicy { attempts: 100, attempt, pause, pause_max: pause })
}

/// Returns the running cluster and the web address of [`FRONTEND`].
async fn start() -> (CustomCluster, String) {
    let mut cluster = CustomCluster::new(&NODES);
    cluster.succeed("certificates --layout kubernetes --out tls");
    let web = format!("127.0.0.1:{}", free_ports(1).unwrap()[0]);
    let rest = "directory = 'tls/node'\n[tokens]\nissuer = 'https://tokens.example'\nstatus_lists = true";
    (0..NODES.len()).for_each(|node| cluster.configure(node, 3, "auto", rest));
    let path = cluster.nodes[FRONTEND].config();
    let config = std::fs::read_to_string(&path).unwrap().replace("listen = {", &format!("listen = {{ web = '{web}',"));
    std::fs::write(path, config).unwrap();
    cluster.nodes.iter_mut().for_each(|node| node.spawn().unwrap());
    cluster.wait_ready().await;
    (cluster, web)
}

/// Drains a node, and returns the shard's nodes once it is on three others.
async fn drain(operator: &Client, node: &str) -> Vec<String> {
    wait_for(&format!("the drain of {node} to start"), async || {
        operator.set_node_state(node, NodeState::Draining).await.map_err(|error| error.to_string())
    })
    .await;
    wait_for(&format!("the shard to leave {node}"), async || {
        let topology = operator.topology().await.map_err(|error| error.to_string())?;
        let shard = topology.shards.into_iter().find(|shard| shard.shard == SHARD).unwrap();
        let nodes: Vec<_> = shard.members.iter().map(|member| member.node.clone()).collect();
        let has_left = nodes.len() == 3 && !nodes.iter().any(|name| name == node) && !shard.leader.is_empty();
        if has_left { Ok(nodes) } else { Err(format!("{shard:?}")) }
    })
    .await
}

/// One account, with streams that stay open throughout.
struct Scenario {
    client: Client,
    users: TestUsers,
    web: String,
    phone: LinkedDevice,
    feed: Feed,
    account_watch: AccountWatch,
    set_version: u64,
    unlinked: u32,
}

impl Scenario {
    async fn new(client: Client, web: String) -> Self {
        let users = TestUsers::new(&client).await.unwrap();
        let phone = users.register(&client, "ann", "eu").await.unwrap();
        let mut feed = Feed::follow(&client, BTreeMap::new());
        while feed.positions().is_empty() {
            timeout(WAIT_TIMEOUT, feed.next()).await.expect("timed out waiting for the feed");
        }
        let account_watch = client.watch_account(&phone.account, 1, "");
        Self { client, users, web, phone, feed, account_watch, set_version: 1, unlinked: 0 }
    }

    async fn link_and_unlink(&mut self) {
        let session = self.link().await;
        self.expect_change().await;
        self.expect_verdict(&session, ValidationResult::Valid).await;
        let reply = self.client.unlink(&self.phone, &session, self.users.request_id()).await.unwrap();
        self.unlinked += 1;
        self.expect_change().await;
        self.expect_revocation(session).await;
        self.expect_verdict(&session, ValidationResult::SignedOut).await;
        self.feed.applied();
        let acks = tokio::select! {
            acks = self.client.await_applied(reply.position.unwrap(), 1, 10_000) => acks.unwrap(),
            () = async { loop { self.feed.next().await; } } => unreachable!(),
        };
        assert!(acks.reached, "{acks:?}");
        wait_for("the status list", async || match self.status_bits().await? {
            bits if bits == self.unlinked => Ok(()),
            bits => Err(format!("{bits} bits are set")),
        })
        .await;
    }

    async fn link(&mut self) -> SessionId {
        let client = &self.client;
        let users = &self.users;
        let pending = users.open(client).await.unwrap();
        let mut watch = client.watch_ticket_as(&pending.device, &pending.qr.ticket().unwrap(), users.request_id());
        let mut next = async || loop {
            match timeout(WAIT_TIMEOUT, watch.next()).await.unwrap().unwrap().unwrap().event.unwrap() {
                TicketEvent::Approved(_) => {}
                event => return event,
            }
        };
        assert!(matches!(next().await, TicketEvent::Offered(_)));
        client.scan(&mut self.phone, &pending.qr.reference, users.request_id()).await.unwrap();
        assert!(matches!(next().await, TicketEvent::Scanned(_)));
        let receipt = client.approve(&self.phone, &pending.approve().unwrap(), users.request_id()).await.unwrap();
        assert!(matches!(next().await, TicketEvent::Linked(_)));
        receipt.session
    }

    async fn expect_change(&mut self) {
        self.set_version += 1;
        loop {
            match timeout(WAIT_TIMEOUT, self.account_watch.next()).await.unwrap().unwrap() {
                AccountEvent::Change(change) => return assert_eq!(change.version, self.set_version),
                AccountEvent::Heartbeat(_) | AccountEvent::Records(_) => {}
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    async fn expect_revocation(&mut self, session: SessionId) {
        loop {
            match timeout(WAIT_TIMEOUT, self.feed.next()).await.unwrap() {
                FeedEvent::Ended { sessions, .. } => {
                    return assert_eq!(Vec::from_iter(sessions.iter().map(|ended| ended.session)), [session]);
                }
                FeedEvent::Alive { .. } => {}
                other => panic!("unexpected {other:?}"),
            }
        }
    }

    async fn expect_verdict(&self, session: &SessionId, expected: ValidationResult) {
        for level in [Level::Linearizable, Level::Local] {
            wait_for("the verdict", async || match validate(&self.client, &self.phone.account, session, level).await {
                found if found == expected => Ok(()),
                found => Err(format!("{found:?} at {level:?}")),
            })
            .await;
        }
    }

    async fn status_bits(&self) -> Result<u32, String> {
        let (code, jwt) = get(&self.web, &format!("/statuslists/{SHARD}/0")).await?;
        let payload = jwt.split('.').nth(1).filter(|_| code == 200).ok_or(format!("{code} {jwt}"))?;
        let payload: Value = serde_json::from_slice(&URL_SAFE_NO_PAD.decode(payload).unwrap()).unwrap();
        let packed = URL_SAFE_NO_PAD.decode(payload["status_list"]["lst"].as_str().unwrap()).unwrap();
        let mut list = Vec::new();
        flate2::read::ZlibDecoder::new(&packed[..]).read_to_end(&mut list).unwrap();
        Ok(list.iter().map(|byte| byte.count_ones()).sum())
    }

    /// A refused scan counts for the companion's platform, which only the ticket records.
    async fn expect_attributed_refusal(&mut self, operator: &Client) {
        let mut reference = self.users.open(&self.client).await.unwrap().qr.reference;
        *reference.last_mut().unwrap() ^= 1;
        // After this, the frontend's nearest replica has applied the ticket.
        self.link_and_unlink().await;
        self.client.scan(&mut self.phone, &reference, self.users.request_id()).await.unwrap_err();
        wait_for("the refusal to be counted", async || {
            let segments = operator.health(0).await.map_err(|error| error.to_string())?.segments;
            let is_counted = segments.iter().any(|segment| segment.platform == "web" && !segment.failures.is_empty());
            if is_counted { Ok(()) } else { Err(format!("{segments:?}")) }
        })
        .await;
    }
}

#[tokio::test]
async fn node_without_the_shard_answers_every_call() {
    run_test(async {
        let (cluster, web) = start().await;
        let operator = client(&cluster, "operator");
        let holders = drain(&operator, NODES[FRONTEND]).await;
        let mut scenario = Scenario::new(client(&cluster, "gateway"), web).await;
        scenario.expect_attributed_refusal(&operator).await;

        let account = raw(scenario.phone.account.as_bytes());
        let nonces = channel(net(&cluster, "gateway"), &cluster.nodes[FRONTEND].gateway).unwrap();
        wait_for("a nonce", async || {
            let request = GetNonceRequest { subject: Some(Subject::Account(account.clone())), ..Default::default() };
            let nonce = NoncesClient::new(nonces.clone()).get_nonce(request).await.unwrap().into_inner().nonce;
            if nonce.is_empty() { Err("the reply has none".to_owned()) } else { Ok(()) }
        })
        .await;

        // One of the three was the frontend's source.
        for holder in holders {
            tokio::join!(drain(&operator, &holder), scenario.link_and_unlink());
            scenario.link_and_unlink().await;
            operator.set_node_state(&holder, NodeState::Active).await.unwrap();
        }

        // Five nodes split the account directory by themselves, and an export is refused during a split.
        let exported = wait_for("an export", async || {
            let mut export = operator.export_accounts(None);
            let mut exported = Vec::new();
            while let Some(page) = export.next().await.map_err(|error| error.to_string())? {
                exported.extend(page.accounts.into_iter().map(|bundle| bundle.account));
            }
            Ok(exported)
        })
        .await;
        assert_eq!(exported, [account]);
    })
    .await;
}
