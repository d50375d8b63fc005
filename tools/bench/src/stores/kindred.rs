//! A Kindred cluster with imported accounts, called without a gateway. Calls go to the leaders of the accounts' shards
//! in turn, so with one shard no node forwards a call.

use std::cell::Cell;
use std::collections::BTreeMap;

use anyhow::{Context as _, bail, ensure};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_client::{Approve, Client, LinkedDevice, Qr, RetryPolicy, request_id};
use kindred_connect::RpcContext as _;
use kindred_core::id::TicketId;
use kindred_core::model::Requester;
use kindred_launcher::failpoints::Replicas;
use kindred_wire::convert;
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::pb::pairing::v1::watch_ticket_request::Access;
use kindred_wire::pb::pairing::v1::{ApproveTicketReply, ApproveTicketRequest, OpenTicketReply};
use kindred_wire::pb::session::v1::Level;
use prost::Message as _;
use tonic::transport::Channel;

use super::{Store, Write};
use crate::harness::accounts::{self, Accounts, ENVELOPE_BYTES, device_info};
use crate::harness::cluster::{REGION, TestCluster};
use crate::harness::rpc::{self, CALL_TIMEOUT};

const APPROVE: &str = "/kindred.pairing.v1.Pairing/ApproveTicket";
const PREPARE_CONCURRENCY: usize = 64;
const CONNECTIONS_PER_NODE: usize = 2;

pub(crate) struct Kindred {
    pub(crate) cluster: TestCluster,
    pub(crate) accounts: Accounts,
    leaders: Vec<usize>,
    /// Indexed by connection number, then node.
    channels: Vec<Vec<Channel>>,
    /// One for each node. They never retry, so that every failure shows.
    clients: Vec<Client>,
    /// The encoded request of each prepared write, by its number.
    approvals: BTreeMap<usize, Bytes>,
    /// How far the replicas were before the writes that have not been checked yet.
    unchecked: Option<Replicas>,
    pairings: Cell<usize>,
}

impl Kindred {
    pub(crate) async fn connect(cluster: TestCluster, accounts: Accounts) -> anyhow::Result<Self> {
        Ok(Self {
            leaders: cluster.leaders().await?,
            channels: (0..CONNECTIONS_PER_NODE).map(|_| cluster.channels()).collect::<anyhow::Result<_>>()?,
            clients: cluster.clients(RetryPolicy { attempts: 1, attempt: CALL_TIMEOUT, ..RetryPolicy::default() })?,
            approvals: BTreeMap::new(),
            unchecked: None,
            pairings: Cell::new(0),
            cluster,
            accounts,
        })
    }

    fn leader(&self, worker: usize) -> usize {
        self.leaders[worker % self.leaders.len()]
    }

    fn channel(&self, worker: usize, failures: usize) -> &Channel {
        let channels = &self.channels[worker % self.channels.len()];
        &channels[(self.leader(worker) + failures) % channels.len()]
    }

    pub(crate) fn client(&self, worker: usize) -> &Client {
        &self.clients[self.leader(worker)]
    }

    /// Links a companion to the next account: it opens and watches a ticket, and the primary scans and approves that.
    /// Returns when both have the result.
    pub(crate) async fn pair(&self, worker: usize) -> anyhow::Result<()> {
        let client = self.client(worker);
        let account = self.pairings.replace(self.pairings.get() + 1) % self.accounts.shape.count;
        let (opened, approval) = self.open(client).await?;
        let approved = async {
            let primary = self.scan(client, account, &opened).await?;
            anyhow::Ok(client.approve(&primary, &approval, request_id(&self.cluster.env)).await.rpc_context("approve")?)
        };
        let linked = linked_session(client, &approval.ticket, opened.watch_secret.clone());
        let (receipt, session) = futures::try_join!(approved, linked)?;
        ensure!(receipt.session.as_bytes() == session.as_ref(), "phone and companion were told of different sessions");
        Ok(())
    }

    /// Opens a ticket, lets the account's primary scan it, and signs its approval.
    pub(crate) async fn signed_approval(&self, worker: usize, account: usize) -> anyhow::Result<ApproveTicketRequest> {
        let client = self.client(worker);
        let (opened, approval) = self.open(client).await?;
        let primary = self.scan(client, account, &opened).await?;
        Ok(client.approval(&primary, &approval, request_id(&self.cluster.env)))
    }

    /// Opens a ticket for a new device. Also returns what a primary would approve.
    async fn open(&self, client: &Client) -> anyhow::Result<(OpenTicketReply, Approve)> {
        let env = &self.cluster.env;
        let companion = accounts::device(self.accounts.shape.key_type, &env.random(), self.cluster.id);
        let requester = Requester { device: device_info("web"), location: "bench".into() };
        let opened = client.open(&companion, &requester, request_id(env)).await.rpc_context("open a ticket")?;
        let qr = Qr::parse(&opened.qr_payload).context("malformed QR payload")?;
        let ticket = qr.ticket().context("the QR payload has no ticket id")?;
        let envelope = env.random::<ENVELOPE_BYTES>().to_vec();
        Ok((opened, Approve { ticket, device_key: qr.device_key, replaces: None, envelope }))
    }

    /// Returns the primary, which then has the nonce for its approval.
    async fn scan(&self, client: &Client, account: usize, opened: &OpenTicketReply) -> anyhow::Result<LinkedDevice> {
        let mut primary = self.accounts.device(account, 0);
        let request = request_id(&self.cluster.env);
        client.scan_payload(&mut primary, &opened.qr_payload, request).await.rpc_context("scan")?;
        Ok(primary)
    }
}

/// Watches a ticket as the companion does, and returns its new session.
async fn linked_session(client: &Client, ticket: &TicketId, watch_secret: Bytes) -> anyhow::Result<Bytes> {
    let mut watch = client.watch_ticket(ticket, Access::WatchSecret(watch_secret)).after_open();
    loop {
        let reply = tokio::time::timeout(CALL_TIMEOUT, watch.next()).await.context("a companion got no result")?;
        match reply.rpc_context("watch a ticket")?.and_then(|reply| reply.event) {
            Some(Event::Linked(linked)) => return Ok(linked.session),
            Some(Event::Refused(_)) | None => bail!("a companion was refused"),
            Some(_) => {}
        }
    }
}

#[tonic::async_trait(?Send)]
impl Store for Kindred {
    fn pids(&self) -> Vec<u32> {
        self.cluster.pids()
    }

    fn leader_pid(&self) -> Option<u32> {
        self.cluster.local.nodes[self.leader(0)].pid()
    }

    async fn prepare(&mut self, writes: &[Write]) -> anyhow::Result<()> {
        self.unchecked = Some(self.cluster.wait_caught_up().await?);
        let store = &*self;
        let approvals = stream::iter(writes.iter().copied()).map(async |write: Write| {
            let approval = store.signed_approval(write.number, write.account).await?;
            anyhow::Ok((write.number, Bytes::from(approval.encode_to_vec())))
        });
        self.approvals = approvals.buffer_unordered(PREPARE_CONCURRENCY).try_collect().await?;
        Ok(())
    }

    async fn write(&self, worker: usize, failures: usize, write: Write) -> anyhow::Result<()> {
        let request = self.approvals.get(&write.number).context("the link was not prepared")?.clone();
        let reply: ApproveTicketReply = rpc::unary(self.channel(worker, failures), APPROVE, request).await?;
        convert::decode_receipt(reply.receipt)?;
        Ok(())
    }

    async fn read(&self, worker: usize, account: usize) -> anyhow::Result<()> {
        let session = self.accounts.session(account, 0);
        rpc::validate(self.channel(worker, 0), &self.accounts.id(account), session, REGION, Level::Linearizable).await
    }

    async fn check(&mut self) -> anyhow::Result<()> {
        self.cluster.check_running()?;
        match self.unchecked.take() {
            Some(before) => self.cluster.check_all_applied(&before).await,
            None => self.cluster.wait_caught_up().await.map(drop),
        }
    }
}
