//! Unmeasured setup: registers accounts, opens and scans tickets, and signs approvals.

use std::cell::Cell;

use anyhow::Context as _;
use futures::StreamExt as _;
use indicatif::ProgressBar;
use kindred_cli::connect::failed;
use kindred_client::{Approve, Client, Device, Member, Qr, request_id};
use kindred_core::env::Env;
use kindred_core::id::{AccountId, ClusterId, SessionId};
use kindred_core::model::{Device as About, Requester};
use kindred_wire::pb::pairing::v1::ApproveTicketRequest;

/// Accounts prepared concurrently.
const AT_ONCE: usize = 32;

/// Where tickets are opened.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Opened {
    /// In the account's home region.
    AtHome,
    /// In the other regions, round-robin. The link is then a saga over two shards.
    Elsewhere,
}

pub(super) struct Ready {
    /// Index of the account's home region, whose node the primary calls.
    pub(super) home: usize,
    pub(super) account: AccountId,
    pub(super) message: ApproveTicketRequest,
}

pub(super) struct Live {
    pub(super) home: usize,
    pub(super) account: AccountId,
    pub(super) session: SessionId,
}

/// Creates accounts and approvals.
pub(super) struct Workshop<'a> {
    pub(super) env: &'a Env,
    /// One client per node, indexed by region.
    pub(super) clients: Vec<Client>,
    pub(super) cluster: ClusterId,
    pub(super) regions: Vec<String>,
    /// Accounts are spread over the first `homes` regions.
    pub(super) homes: usize,
    made: Cell<usize>,
}

impl<'a> Workshop<'a> {
    /// `clients` has one client per node. They should retry, because setup must succeed.
    pub(super) async fn new(env: &'a Env, clients: Vec<Client>, homes: usize) -> anyhow::Result<Self> {
        anyhow::ensure!(clients.len() > 1, "the benchmark needs at least two regions");
        let first = &clients[0];
        let (cluster, reply) = first.cluster().await.map_err(|error| failed("get cluster information", &error))?;
        let homes = homes.clamp(1, clients.len());
        Ok(Self { env, clients, cluster, regions: reply.regions, homes, made: Cell::new(0) })
    }

    /// Prepares `count` approvals, at most `per_account` for each new account. Also returns the primaries' sessions.
    pub(super) async fn prepare(
        &self,
        opened: Opened,
        count: usize,
        per_account: usize,
        bar: &ProgressBar,
    ) -> anyhow::Result<(Vec<Ready>, Vec<Live>)> {
        let sizes = (0..count).step_by(per_account).map(|start| per_account.min(count - start));
        let work = sizes.map(async |size| {
            let made = self.account(opened, size).await;
            bar.inc(size as u64);
            made
        });
        let mut work = futures::stream::iter(work).buffer_unordered(AT_ONCE);
        let (mut ready, mut live) = (Vec::new(), Vec::new());
        while let Some(made) = work.next().await {
            let (approvals, owner) = made?;
            ready.extend(approvals);
            live.push(owner);
        }
        Ok((ready, live))
    }

    /// Registers an account and prepares its approvals. Home regions are assigned round-robin.
    async fn account(&self, opened: Opened, companions: usize) -> anyhow::Result<(Vec<Ready>, Live)> {
        let number = self.made.replace(self.made.get() + 1);
        let home = number % self.homes;
        let account = AccountId::new(&self.env.random::<16>()).context("account id")?;
        let device = Device::new(&self.env.random(), self.cluster);
        let (about, region, request) = (about("phone"), &self.regions[home], request_id(self.env));
        let registered = self.clients[home].register(&device, &account, &about, region, request).await;
        let (member, _) = registered.map_err(|error| failed("register", &error))?;
        let mut ready = Vec::new();
        for companion in 0..companions {
            let opened_in = match opened {
                Opened::AtHome => home,
                Opened::Elsewhere => (home + 1 + (number + companion) % (self.clients.len() - 1)) % self.clients.len(),
            };
            let message = self.ticket(member.clone(), home, opened_in).await?;
            ready.push(Ready { home, account: account.clone(), message });
        }
        Ok((ready, Live { home, account, session: member.session }))
    }

    /// Opens a ticket, scans it with the primary and returns the signed approval.
    pub(super) async fn ticket(
        &self,
        mut phone: Member,
        home: usize,
        opened_in: usize,
    ) -> anyhow::Result<ApproveTicketRequest> {
        let requester = Requester { device: about("web"), location: "bench".into() };
        let companion = Device::new(&self.env.random(), self.cluster);
        let opened = self.clients[opened_in].open(&companion, &requester, request_id(self.env)).await;
        let opened = opened.map_err(|error| failed("open a ticket", &error))?;
        let qr = Qr::parse(&opened.qr_payload).context("malformed QR payload")?;
        let client = &self.clients[home];
        let scanned = client.scan(&mut phone, &qr.reference, request_id(self.env)).await;
        scanned.map_err(|error| failed("scan", &error))?;
        let ticket = qr.ticket().context("the QR payload has no ticket id")?;
        let what = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
        Ok(client.approval(&phone, &what, request_id(self.env)))
    }
}

pub(super) fn about(platform: &str) -> About {
    About { platform: platform.into(), app_version: env!("CARGO_PKG_VERSION").into(), display_name: b"bench".to_vec() }
}
