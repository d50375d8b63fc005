//! The demo's devices and their requests.

use anyhow::Context as _;
use kindred_check::Level;
use kindred_client::{Device, Error, Member, Qr, request_id};
use kindred_core::id::{AccountId, TicketId};
use kindred_core::model::{Device as DeviceInfo, Receipt, Requester};
use kindred_recorder::driver::{LinkOptions, Route, device_info};
use kindred_wire::pb::session::v1 as session;

use super::lab::{ANSWER_WITHIN, Known, Lab};

/// The primary of an account.
#[derive(Clone)]
pub(super) struct Phone {
    /// The account's name, such as `alice`.
    pub(super) account: String,
    pub(super) member: Member,
    /// The index of the account's home region, which is also the index of that region's node.
    pub(super) home: usize,
}

pub(super) struct Companion {
    /// Such as `alice's laptop`.
    pub(super) name: String,
    device: Device,
    about: DeviceInfo,
}

/// An open ticket and its QR code.
pub(super) struct Shown {
    pub(super) ticket: TicketId,
    pub(super) qr: Qr,
}

impl Lab {
    /// Registers an account in the home region with this index.
    pub(super) async fn register(&self, account: &str, home: usize) -> anyhow::Result<Phone> {
        let device = self.device();
        let id = AccountId::new(account.as_bytes()).context("account id")?;
        let request = request_id(&self.env);
        let about = device_info("phone", &format!("{account}'s phone"));
        let region = self.map.regions.get(home).context("home region")?.name.clone();
        let who = format!("{account}/phone");
        let what = format!("registering {account}");
        let (member, _) = self
            .require(&what, &who, Route::read(home), async |ask| {
                ask.register(&device, &id, (&about, &region), request).await
            })
            .await?;
        self.learn(self.known_of(&member, format!("{account}'s phone")));
        Ok(Phone { account: account.to_owned(), member, home })
    }

    /// Creates a device that is not linked yet.
    pub(super) fn companion(&self, phone: &Phone, what: &str) -> Companion {
        let name = format!("{}'s {what}", phone.account);
        let device = self.device();
        Companion { about: device_info("web", &name), device, name }
    }

    /// Opens a ticket through this node and parses its QR payload.
    pub(super) async fn open(&self, companion: &Companion, at: usize) -> anyhow::Result<Shown> {
        let request = request_id(&self.env);
        let requester = Requester { device: companion.about.clone(), location: "demo".into() };
        let what = format!("opening a ticket for {}", companion.name);
        let reply = self
            .require(&what, &companion.name, Route { is_pinned: true, ..Route::read(at) }, async |ask| {
                ask.open(&companion.device, &requester, request).await
            })
            .await?;
        let ticket = TicketId::from_slice(&reply.ticket).context("the OpenTicket reply has no ticket id")?;
        let qr = Qr::parse(&reply.qr_payload).context("cannot parse the QR payload")?;
        Ok(Shown { ticket, qr })
    }

    /// Scans the QR code. Concurrent operations of one phone need distinct actor names.
    pub(super) async fn scan(&self, phone: &Phone, shown: &Shown, who: &str) -> anyhow::Result<Member> {
        let request = request_id(&self.env);
        let what = format!("{}'s scan", phone.account);
        let (member, reply) = self
            .require(&what, who, Route::read(phone.home), async |ask| {
                ask.scan(&phone.member, (&shown.ticket, &shown.qr.reference), request).await
            })
            .await?;
        anyhow::ensure!(
            reply.device_key.as_ref() == shown.qr.device_key.as_bytes(),
            "the device key that the cluster returned to {} differs from the one in the QR code",
            phone.account
        );
        Ok(member)
    }

    /// Signs the approval once and retries it on one node after another until it is answered.
    pub(super) async fn approve(
        &self,
        member: &Member,
        shown: &Shown,
        who: &str,
        first: usize,
    ) -> anyhow::Result<Receipt> {
        let asked = self.approval(member, (shown.ticket, shown.qr.device_key), &LinkOptions::via(first, first));
        let what = format!("{}'s approval", member.account);
        self.require(&what, who, Route::read(first), async |ask| ask.approve(&asked).await).await
    }

    /// Watches the ticket as the companion, on one node after another, until the receipt arrives.
    pub(super) async fn await_linked(
        &self,
        companion: &Companion,
        shown: &Shown,
        first: usize,
    ) -> anyhow::Result<Receipt> {
        let what = format!("the ticket watch of {}", companion.name);
        let (account, receipt) = self
            .require(&what, &companion.name, Route::read(first), async |ask| {
                ask.watch_linked((&companion.device, &shown.ticket), request_id(&self.env), ANSWER_WITHIN).await
            })
            .await?;
        self.learn(Known { account, session: receipt.session, name: companion.name.clone(), is_unlinked: false });
        Ok(receipt)
    }

    /// Reads the session set linearizably.
    pub(super) async fn list(
        &self,
        account: &AccountId,
        who: &str,
        first: usize,
    ) -> anyhow::Result<session::ListSessionsReply> {
        let what = format!("listing {account}'s sessions");
        self.require(&what, who, Route::read(first), async |ask| ask.list(account).await).await
    }

    /// Validates a session at one node, without retries.
    pub(super) async fn validate(
        &self,
        known: &Known,
        who: &str,
        node: usize,
        level: Level,
    ) -> Result<session::ValidateReply, Error> {
        self.ask(node, who).validate((&known.account, known.session), level).await
    }

    pub(super) async fn unlink(&self, phone: &Phone, known: &Known) -> anyhow::Result<session::UnlinkReply> {
        let request = request_id(&self.env);
        let who = format!("{}/phone", phone.account);
        let what = format!("unlinking {}", known.name);
        let reply = self
            .require(&what, &who, Route::read(phone.home), async |ask| {
                ask.unlink(&phone.member, &known.session, request).await
            })
            .await?;
        self.unlinked(&known.session);
        Ok(reply)
    }

    pub(super) async fn why(&self, known: &Known, first: usize) -> anyhow::Result<session::WhySignedOutReply> {
        let what = format!("WhySignedOut for {}", known.name);
        self.require(&what, &known.name, Route::read(first), async |ask| ask.why(&known.account, known.session).await)
            .await
    }

    fn known_of(&self, member: &Member, name: String) -> Known {
        Known { account: member.account.clone(), session: member.session, name, is_unlinked: false }
    }
}
