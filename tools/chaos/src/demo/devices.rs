//! The demo's devices and their requests.

use anyhow::Context as _;
use kindred_check::Level;
use kindred_client::{Device, Error, LinkedDevice, Qr, request_id};
use kindred_core::id::{AccountId, TicketId};
use kindred_core::model::{Device as DeviceInfo, Receipt, Requester};
use kindred_recorder::driver::{LinkOptions, Route, device_info};
use kindred_wire::pb::session::v1 as session;

use super::harness::{DemoHarness, DemoSession, REQUEST_DEADLINE};

/// The primary of an account.
#[derive(Clone)]
pub(super) struct Phone {
    /// The account's name, such as `alice`.
    pub(super) account: String,
    pub(super) member: LinkedDevice,
    /// The index of the account's home region, which is also the index of that region's node.
    pub(super) home: usize,
}

pub(super) struct Companion {
    /// The device's name, such as `alice's laptop`.
    pub(super) name: String,
    device: Device,
    info: DeviceInfo,
}

pub(super) struct DisplayedTicket {
    pub(super) ticket: TicketId,
    pub(super) qr: Qr,
}

impl DemoHarness {
    pub(super) async fn register(&self, account: &str, home: usize) -> anyhow::Result<Phone> {
        let device = self.device();
        let id = AccountId::new(account.as_bytes()).context("account id")?;
        let request = request_id(&self.env);
        let info = device_info("phone", &format!("{account}'s phone"));
        let region = self.map.regions.get(home).context("home region")?.name.clone();
        let actor = format!("{account}/phone");
        let what = format!("registering {account}");
        let (member, _) = self
            .require(&what, &actor, Route::read(home), async |client| {
                client.register(&device, &id, (&info, &region), request).await
            })
            .await?;
        self.track_session(member.account.clone(), member.session, format!("{account}'s phone"));
        Ok(Phone { account: account.to_owned(), member, home })
    }

    pub(super) fn companion(&self, phone: &Phone, what: &str) -> Companion {
        let name = format!("{}'s {what}", phone.account);
        let device = self.device();
        Companion { info: device_info("web", &name), device, name }
    }

    pub(super) async fn open(&self, companion: &Companion, node: usize) -> anyhow::Result<DisplayedTicket> {
        let request = request_id(&self.env);
        let requester = Requester { device: companion.info.clone(), location: "demo".into() };
        let what = format!("opening a ticket for {}", companion.name);
        let reply = self
            .require(&what, &companion.name, Route { is_pinned: true, ..Route::read(node) }, async |client| {
                client.open(&companion.device, &requester, request).await
            })
            .await?;
        let ticket = TicketId::from_slice(&reply.ticket).context("the OpenTicket reply has no ticket id")?;
        let qr = Qr::parse(&reply.qr_payload).context("cannot parse the QR payload")?;
        Ok(DisplayedTicket { ticket, qr })
    }

    /// Scans the QR code. Concurrent operations of one phone need distinct actor names.
    pub(super) async fn scan(
        &self,
        phone: &Phone,
        displayed: &DisplayedTicket,
        actor: &str,
    ) -> anyhow::Result<LinkedDevice> {
        let request = request_id(&self.env);
        let what = format!("{}'s scan", phone.account);
        let (member, reply) = self
            .require(&what, actor, Route::read(phone.home), async |client| {
                client.scan(&phone.member, (&displayed.ticket, &displayed.qr.reference), request).await
            })
            .await?;
        anyhow::ensure!(
            reply.device_key.as_ref() == displayed.qr.device_key.as_bytes(),
            "the device key that the cluster returned to {} differs from the one in the QR code",
            phone.account
        );
        Ok(member)
    }

    /// Signs the approval once and retries it on one node after another until it is answered.
    pub(super) async fn approve(
        &self,
        member: &LinkedDevice,
        displayed: &DisplayedTicket,
        actor: &str,
        first: usize,
    ) -> anyhow::Result<Receipt> {
        let approval =
            self.approval(member, (displayed.ticket, displayed.qr.device_key), &LinkOptions::via(first, first));
        let what = format!("{}'s approval", member.account);
        self.require(&what, actor, Route::read(first), async |client| client.approve(&approval).await).await
    }

    /// Watches the ticket as the companion, on one node after another, until the receipt arrives.
    pub(super) async fn await_linked(
        &self,
        companion: &Companion,
        displayed: &DisplayedTicket,
        first: usize,
    ) -> anyhow::Result<Receipt> {
        let what = format!("the ticket watch of {}", companion.name);
        let (account, receipt) = self
            .require(&what, &companion.name, Route::read(first), async |client| {
                client
                    .watch_linked((&companion.device, &displayed.ticket), request_id(&self.env), REQUEST_DEADLINE)
                    .await
            })
            .await?;
        self.track_session(account, receipt.session, companion.name.clone());
        Ok(receipt)
    }

    pub(super) async fn list(
        &self,
        account: &AccountId,
        actor: &str,
        first: usize,
    ) -> anyhow::Result<session::ListSessionsReply> {
        let what = format!("listing {account}'s sessions");
        self.require(&what, actor, Route::read(first), async |client| client.list(account).await).await
    }

    /// Validates a session at one node, without retries.
    pub(super) async fn validate(
        &self,
        tracked: &DemoSession,
        actor: &str,
        node: usize,
        level: Level,
    ) -> Result<session::ValidateReply, Error> {
        self.recording(node, actor).validate((&tracked.account, tracked.session), level).await
    }

    pub(super) async fn unlink(&self, phone: &Phone, tracked: &DemoSession) -> anyhow::Result<session::UnlinkReply> {
        let request = request_id(&self.env);
        let actor = format!("{}/phone", phone.account);
        let what = format!("unlinking {}", tracked.name);
        let reply = self
            .require(&what, &actor, Route::read(phone.home), async |client| {
                client.unlink(&phone.member, &tracked.session, request).await
            })
            .await?;
        self.mark_unlinked(&tracked.session);
        Ok(reply)
    }

    pub(super) async fn why_signed_out(
        &self,
        tracked: &DemoSession,
        first: usize,
    ) -> anyhow::Result<session::WhySignedOutReply> {
        let what = format!("WhySignedOut for {}", tracked.name);
        self.require(&what, &tracked.name, Route::read(first), async |client| {
            client.why_signed_out(&tracked.account, tracked.session).await
        })
        .await
    }
}
