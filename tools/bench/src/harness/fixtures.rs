//! Unmeasured setup: registers accounts, opens and scans tickets, and signs approvals.

use std::cell::Cell;

use anyhow::Context as _;
use futures::StreamExt as _;
use indicatif::ProgressBar;
use kindred_client::{Approve, Client, Device, KeyType, LinkedDevice, Qr, request_id};
use kindred_connect::RpcContext as _;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, SessionId};
use kindred_core::model::{self, Requester};
use kindred_wire::pb::pairing::v1::ApproveTicketRequest;

use crate::loadgen::schedule::shuffle_across_accounts;

const CONCURRENCY: usize = 64;
/// The size of the envelope in every approval: an encrypted key with its metadata.
pub(crate) const ENVELOPE_BYTES: usize = 256;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum TicketOrigin {
    HomeRegion,
    /// The ticket is opened outside the account's home region, so the link is a saga over two shards.
    OtherRegion,
}

pub(crate) struct SignedApproval {
    /// Index of the account's home region, whose node the primary calls.
    pub(crate) home: usize,
    pub(crate) account: AccountId,
    pub(crate) message: ApproveTicketRequest,
}

#[derive(Clone)]
pub(crate) struct Owner {
    pub(crate) home: usize,
    pub(crate) primary: LinkedDevice,
}

pub(crate) struct LiveSession {
    pub(crate) home: usize,
    pub(crate) account: AccountId,
    pub(crate) session: SessionId,
}

pub(crate) struct Fixtures<'a> {
    pub(crate) env: &'a Env,
    /// One client per node, indexed by region.
    pub(crate) clients: Vec<Client>,
    pub(crate) cluster: ClusterId,
    pub(crate) regions: Vec<String>,
    /// Accounts are spread over the first `homes` regions.
    pub(crate) homes: usize,
    /// The type of every new device key.
    pub(crate) key_type: KeyType,
    /// Tickets opened so far, which measures how full the store is.
    pub(crate) tickets: Cell<usize>,
    accounts_created: Cell<usize>,
}

impl<'a> Fixtures<'a> {
    /// Fetches the cluster's id and regions. `clients` has one client per node, and they should retry.
    pub(crate) async fn new(env: &'a Env, clients: Vec<Client>, homes: usize) -> anyhow::Result<Self> {
        anyhow::ensure!(clients.len() > 1, "the benchmark needs at least two regions");
        let first = &clients[0];
        let (cluster, reply) = first.cluster().await.rpc_context("get cluster information")?;
        let homes = homes.clamp(1, clients.len());
        let key_type = KeyType::Ed25519;
        let tickets = Cell::new(0);
        let accounts_created = Cell::new(0);
        Ok(Self { env, clients, cluster, regions: reply.regions, homes, key_type, tickets, accounts_created })
    }

    /// A device with a new key and no nonce.
    pub(crate) fn device(&self) -> Device {
        super::devices::from_seed(self.key_type, &self.env.random(), self.cluster)
    }

    pub(crate) fn envelope(&self) -> Vec<u8> {
        self.env.random::<ENVELOPE_BYTES>().to_vec()
    }

    /// Prepares `count` approvals, at most `per_account` for each new account, shuffled across the accounts. Also
    /// returns the primaries' sessions.
    pub(crate) async fn prepare(
        &self,
        origin: TicketOrigin,
        count: usize,
        per_account: usize,
        bar: &ProgressBar,
    ) -> anyhow::Result<(Vec<SignedApproval>, Vec<LiveSession>)> {
        let sizes = (0..count).step_by(per_account).map(|start| per_account.min(count - start));
        let work = sizes.map(async |size| {
            let result = self.account(origin, size).await;
            bar.inc(size as u64);
            result
        });
        let mut work = futures::stream::iter(work).buffer_unordered(CONCURRENCY);
        let mut ready = Vec::new();
        let mut live = Vec::new();
        while let Some(result) = work.next().await {
            let (approvals, owner) = result?;
            ready.push(approvals);
            live.push(owner);
        }
        Ok((shuffle_across_accounts(ready, count as u64), live))
    }

    pub(crate) async fn register(&self, home: usize) -> anyhow::Result<Owner> {
        let account = AccountId::new(&self.env.random::<16>()).context("account id")?;
        let device = self.device();
        let info = device_info("phone");
        let region = &self.regions[home];
        let request = request_id(self.env);
        let registered = self.clients[home].register(&device, &account, &info, region, request).await;
        Ok(Owner { home, primary: registered.rpc_context("register")?.0 })
    }

    /// Registers an account and prepares its approvals. Home regions are assigned round-robin.
    async fn account(
        &self,
        origin: TicketOrigin,
        companions: usize,
    ) -> anyhow::Result<(Vec<SignedApproval>, LiveSession)> {
        let number = self.accounts_created.replace(self.accounts_created.get() + 1);
        let home = number % self.homes;
        let Owner { primary, .. } = self.register(home).await?;
        let account = primary.account.clone();
        let mut ready = Vec::new();
        for companion in 0..companions {
            let opened_in = match origin {
                TicketOrigin::HomeRegion => home,
                TicketOrigin::OtherRegion => {
                    (home + 1 + (number + companion) % (self.clients.len() - 1)) % self.clients.len()
                }
            };
            let message = self.prepare_ticket(primary.clone(), home, opened_in).await?;
            ready.push(SignedApproval { home, account: account.clone(), message });
        }
        Ok((ready, LiveSession { home, account, session: primary.session }))
    }

    /// Prepares one approval for each of the given accounts.
    pub(crate) async fn prepare_for(&self, owners: Vec<Owner>) -> anyhow::Result<Vec<SignedApproval>> {
        let work = owners.into_iter().map(async |Owner { home, primary }| {
            let account = primary.account.clone();
            Ok(SignedApproval { home, account, message: self.prepare_ticket(primary, home, home).await? })
        });
        let approvals: Vec<_> = futures::stream::iter(work).buffer_unordered(CONCURRENCY).collect().await;
        approvals.into_iter().collect()
    }

    pub(crate) async fn prepare_ticket(
        &self,
        mut primary: LinkedDevice,
        home: usize,
        opened_in: usize,
    ) -> anyhow::Result<ApproveTicketRequest> {
        let requester = Requester { device: device_info("web"), location: "bench".into() };
        let companion = self.device();
        self.tickets.update(|tickets| tickets + 1);
        let opened = self.clients[opened_in].open(&companion, &requester, request_id(self.env)).await;
        let opened = opened.rpc_context("open a ticket")?;
        let qr = Qr::parse(&opened.qr_payload).context("malformed QR payload")?;
        let client = &self.clients[home];
        let scanned = client.scan_payload(&mut primary, &opened.qr_payload, request_id(self.env)).await;
        scanned.rpc_context("scan")?;
        let ticket = qr.ticket().context("the QR payload has no ticket id")?;
        let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: self.envelope() };
        Ok(client.approval(&primary, &approval, request_id(self.env)))
    }
}

pub(crate) fn device_info(platform: &str) -> model::Device {
    let app_version = env!("CARGO_PKG_VERSION").into();
    model::Device { platform: platform.into(), app_version, display_name: b"bench".to_vec() }
}
