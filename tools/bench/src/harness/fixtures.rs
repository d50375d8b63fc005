//! Unmeasured setup: registers accounts, opens and scans tickets, and signs approvals.

use std::cell::Cell;

use anyhow::Context as _;
use futures::StreamExt as _;
use indicatif::ProgressBar;
use kindred_cli::connect::RpcContext as _;
use kindred_client::{Approve, Client, Device, LinkedDevice, Qr, request_id};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, SessionId};
use kindred_core::model::{self, Requester};
use kindred_wire::pb::pairing::v1::ApproveTicketRequest;

const CONCURRENCY: usize = 32;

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
    accounts_created: Cell<usize>,
}

impl<'a> Fixtures<'a> {
    /// Fetches the cluster's id and regions. `clients` has one client per node, and they should retry.
    pub(crate) async fn new(env: &'a Env, clients: Vec<Client>, homes: usize) -> anyhow::Result<Self> {
        anyhow::ensure!(clients.len() > 1, "the benchmark needs at least two regions");
        let first = &clients[0];
        let (cluster, reply) = first.cluster().await.rpc_context("get cluster information")?;
        let homes = homes.clamp(1, clients.len());
        Ok(Self { env, clients, cluster, regions: reply.regions, homes, accounts_created: Cell::new(0) })
    }

    /// Prepares `count` approvals, at most `per_account` for each new account. Also returns the primaries' sessions.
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
        let (mut ready, mut live) = (Vec::new(), Vec::new());
        while let Some(result) = work.next().await {
            let (approvals, owner) = result?;
            ready.extend(approvals);
            live.push(owner);
        }
        Ok((ready, live))
    }

    pub(crate) async fn register(&self, home: usize) -> anyhow::Result<Owner> {
        let account = AccountId::new(&self.env.random::<16>()).context("account id")?;
        let device = Device::new(&self.env.random(), self.cluster);
        let (info, region, request) = (device_info("phone"), &self.regions[home], request_id(self.env));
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

    pub(crate) async fn prepare_ticket(
        &self,
        mut primary: LinkedDevice,
        home: usize,
        opened_in: usize,
    ) -> anyhow::Result<ApproveTicketRequest> {
        let requester = Requester { device: device_info("web"), location: "bench".into() };
        let companion = Device::new(&self.env.random(), self.cluster);
        let opened = self.clients[opened_in].open(&companion, &requester, request_id(self.env)).await;
        let opened = opened.rpc_context("open a ticket")?;
        let qr = Qr::parse(&opened.qr_payload).context("malformed QR payload")?;
        let client = &self.clients[home];
        let scanned = client.scan(&mut primary, &qr.reference, request_id(self.env)).await;
        scanned.rpc_context("scan")?;
        let ticket = qr.ticket().context("the QR payload has no ticket id")?;
        let approval = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
        Ok(client.approval(&primary, &approval, request_id(self.env)))
    }
}

pub(crate) fn device_info(platform: &str) -> model::Device {
    let app_version = env!("CARGO_PKG_VERSION").into();
    model::Device { platform: platform.into(), app_version, display_name: b"bench".to_vec() }
}
