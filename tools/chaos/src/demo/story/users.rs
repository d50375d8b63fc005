//! The users of the four symptoms. Each registers a phone and links one companion, and half of them meet the fault.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::{Approve, Client, LinkedDevice, Qr, request_id};
use kindred_core::handoff::{Manifest, Timeouts};
use kindred_core::id::{AccountId, RequestId, SessionId};
use kindred_core::model::{Device as DeviceInfo, Requester};
use tokio::time::{MissedTickBehavior, interval};

use crate::harness::Harness;

pub(super) type App = (&'static str, &'static str);

pub(super) const BAD_PHONE: App = ("ios", "8.1.0");
pub(super) const BAD_COMPANION: App = ("windows", "2.1.0");
const PHONES: [App; 4] = [("android", "7.0.0"), BAD_PHONE, ("ios", "8.0.0"), BAD_PHONE];
const COMPANIONS: [App; 4] = [("web", "5.1.0"), BAD_COMPANION, ("mac", "1.3.0"), ("windows", "2.0.0")];
/// Users who link at the same time.
const USERS: usize = 6;
const LINK_INTERVAL: Duration = Duration::from_millis(700);
/// Shorter than the default, so that the story need not wait.
const FIRST_HEARTBEAT_MS: u64 = 4_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fault {
    UnlinksCompanions,
    NeverApproves,
    SignsBadly,
    LoadsNoHistory,
}

pub(super) struct Users<'a> {
    harness: &'a Harness,
    client: Client,
    started: Cell<usize>,
    /// The part of the apps that the story is about, and whether it is broken now.
    pub(super) act: Cell<Option<(Fault, bool)>>,
    /// Every session that no device has unlinked.
    pub(super) sessions: RefCell<Vec<(AccountId, SessionId)>>,
    /// Each unlinked companion with its phone.
    pub(super) unlinked: RefCell<Vec<(LinkedDevice, SessionId)>>,
}

impl<'a> Users<'a> {
    /// `client` must have a gateway's rights.
    pub(super) fn new(harness: &'a Harness, client: Client) -> Self {
        let (started, act, sessions, unlinked) = Default::default();
        Self { harness, client, started, act, sessions, unlinked }
    }

    /// Runs until `is_over`.
    pub(super) async fn run(&self, is_over: &Cell<bool>) {
        let user = async |_| {
            let mut pace = interval(LINK_INTERVAL);
            pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
            while !is_over.get() {
                pace.tick().await;
                // The cluster counts whatever goes wrong.
                let _ = self.visit(self.started.replace(self.started.get() + 1)).await;
            }
        };
        futures::future::join_all((0..USERS).map(user)).await;
    }

    async fn visit(&self, number: usize) -> anyhow::Result<()> {
        let Some((act, is_broken)) = self.act.get() else { return Ok(()) };
        let app = PHONES[number % 4];
        let companion = COMPANIONS[number / 4 % 4];
        let is_affected = if act == Fault::LoadsNoHistory { companion.0 == BAD_COMPANION.0 } else { app == BAD_PHONE };
        let fault = (is_broken && is_affected).then_some(act);
        let account = AccountId::new(format!("visitor-{number}").as_bytes()).context("account id")?;
        let device = self.harness.device();
        let region = &self.harness.regions[number % self.harness.regions.len()];
        let (phone, _) = self.client.register(&device, &account, &info(app), region, self.request()).await?;
        self.sessions.borrow_mut().push((account.clone(), phone.session));
        let companion = self.link(phone.clone(), companion, fault).await?;
        if fault == Some(Fault::UnlinksCompanions) {
            self.sessions.borrow_mut().retain(|(_, session)| *session != companion.session);
            self.client.unlink(&phone, &companion.session, self.request()).await?;
            self.unlinked.borrow_mut().push((phone, companion.session));
        } else if act == Fault::LoadsNoHistory {
            self.hand_over(&phone, &companion, fault.is_none()).await?;
        }
        Ok(())
    }

    /// Links a new companion in place of one that `phone` has unlinked.
    pub(super) async fn relink(&self, phone: &LinkedDevice) -> anyhow::Result<()> {
        self.link(phone.clone(), COMPANIONS[0], None).await.map(drop)
    }

    async fn link(&self, mut phone: LinkedDevice, app: App, fault: Option<Fault>) -> anyhow::Result<LinkedDevice> {
        let device = self.harness.device();
        let requester = Requester { device: info(app), location: String::new() };
        let opened = self.client.open(&device, &requester, self.request()).await?;
        let qr = Qr::parse(&opened.qr_payload).context("cannot parse the QR payload")?;
        self.client.scan(&mut phone, &qr.reference, self.request()).await?;
        anyhow::ensure!(fault != Some(Fault::NeverApproves), "the phone shows no approval screen");
        let ticket = qr.ticket().context("the QR payload has no ticket")?;
        let approve = Approve { ticket, device_key: qr.device_key, replaces: None, envelope: Vec::new() };
        let receipt = if fault == Some(Fault::SignsBadly) {
            let mut approval = self.client.approval(&phone, &approve, self.request());
            let proof = approval.proof.get_or_insert_default();
            proof.signature = proof.signature.iter().rev().copied().collect();
            self.client.send_approval(approval).await?
        } else {
            self.client.approve(&phone, &approve, self.request()).await?
        };
        self.sessions.borrow_mut().push((phone.account.clone(), receipt.session));
        Ok(LinkedDevice { device, session: receipt.session, ..phone })
    }

    async fn hand_over(&self, phone: &LinkedDevice, companion: &LinkedDevice, is_received: bool) -> anyhow::Result<()> {
        let manifest = Manifest { chunks: 1, total_bytes: 1, references: Vec::new() };
        let timeouts = Timeouts { first_heartbeat_ms: FIRST_HEARTBEAT_MS, stall_ms: 0, total_ms: 0 };
        let begun = self.client.begin_handoff(phone, &companion.session, &manifest, timeouts, self.request()).await?;
        self.client.handoff_heartbeat(phone, &companion.session, begun.attempt, 1, self.request()).await?;
        if is_received {
            self.client.ack_chunks(companion, begun.attempt, 1, self.request()).await?;
        }
        Ok(())
    }

    fn request(&self) -> RequestId {
        request_id(&self.harness.env)
    }
}

fn info((platform, app_version): App) -> DeviceInfo {
    DeviceInfo { platform: platform.into(), app_version: app_version.into(), display_name: platform.into() }
}
