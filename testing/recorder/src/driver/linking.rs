//! Links a companion: open a ticket, scan it, sign the approval, then wait for the result on both devices.

use std::time::Duration;

use kindred_client::{Approve, Device, Member, Qr, request_id};
use kindred_core::id::{DeviceKey, SessionId, TicketId};
use kindred_core::model::{Receipt, Requester};
use tokio::sync::oneshot;

use super::{Actor, Route, TestAccount, device_info, push_bounded};
use crate::{Ask, Asked, Shown};

/// The timeout of one ticket watch. The companion then tries the next node.
const WATCH: Duration = Duration::from_secs(5);
/// How long the companion keeps watching after the approval has failed.
const GRACE: Duration = Duration::from_secs(1);

/// The parameters of one link.
#[derive(Clone, Default)]
pub struct LinkOptions {
    /// The node through which the companion opens and watches its ticket.
    pub companion_at: usize,
    /// The node that the approving device tries first.
    pub primary_at: usize,
    /// The session that the link replaces.
    pub replaces: Option<SessionId>,
    /// The approving device, if it is not the primary.
    pub by: Option<Member>,
    /// Drops the approval's first attempt after this time.
    pub abandon_after: Option<Duration>,
    /// Breaks the first ticket watch after this time.
    pub watch_breaks: Option<Duration>,
    /// Adds the companion to the account as soon as one device has the receipt, without waiting for the other.
    pub adds_early: bool,
}

impl LinkOptions {
    /// A plain link through these nodes.
    pub fn via(companion_at: usize, primary_at: usize) -> Self {
        Self { companion_at, primary_at, ..Self::default() }
    }
}

/// An approval that can be sent any number of times.
pub struct SignedApproval {
    pub shown: Shown,
    pub asked: Asked,
    /// The approving device.
    pub by: Member,
}

impl TestAccount {
    /// Links a new companion. Returns the receipt if either device received it.
    pub async fn link(&self, who: &Actor, options: &LinkOptions) -> Option<Receipt> {
        let shown = self.open(options.companion_at).await?;
        let signed = self.sign(who, shown, options).await?;
        self.finish(who, &signed, options).await
    }

    /// Opens a ticket for a new companion through this node.
    pub async fn open(&self, at: usize) -> Option<Shown> {
        self.open_as(self.driver.device(), "web", at).await
    }

    /// Opens a ticket for a companion with this key and platform.
    pub async fn open_as(&self, device: Device, platform: &str, at: usize) -> Option<Shown> {
        let name = self.next_companion();
        let requester = Requester { device: device_info(platform, &name), location: "somewhere".into() };
        let (request, who) = (request_id(&self.driver.env), Actor::new(&name));
        let reply = self.driver.retry(&who, Route::write(at), async |ask| ask.open(&device, &requester, request).await);
        let reply = reply.await.ok()?;
        let (ticket, qr) = (TicketId::from_slice(&reply.ticket)?, Qr::parse(&reply.qr_payload)?);
        let shown = Shown { name, device, ticket, qr };
        push_bounded(&mut self.state().tickets, shown.clone());
        Some(shown)
    }

    /// Scans a ticket. Returns the scanning device at the `auth_epoch` of the reply.
    pub async fn scan(&self, who: &Actor, shown: &Shown, (by, first): (&Member, usize)) -> Option<Member> {
        let request = request_id(&self.driver.env);
        let scan = async |ask: Ask<'_>| ask.scan(by, (&shown.ticket, &shown.qr.reference), request).await;
        let (by, _) = self.write(who, Route::write(first), Some(shown.ticket), scan).await.ok()?;
        self.observe_epoch(by.auth_epoch);
        Some(by)
    }

    /// Scans a ticket and signs its approval.
    pub async fn sign(&self, who: &Actor, shown: Shown, options: &LinkOptions) -> Option<SignedApproval> {
        let by = options.by.as_ref().map_or_else(|| self.primary(), |by| self.with_epoch(by));
        let by = self.scan(who, &shown, (&by, options.primary_at)).await?;
        let asked = self.driver.approval(&by, (shown.ticket, shown.qr.device_key), options);
        Some(SignedApproval { shown, asked, by })
    }

    /// Sends the approval while the companion watches its ticket. Returns the receipt if either device received it.
    pub async fn finish(&self, who: &Actor, signed: &SignedApproval, options: &LinkOptions) -> Option<Receipt> {
        let (report_failure, failed) = oneshot::channel();
        let add_early = |receipt: &Receipt| {
            if options.adds_early {
                self.linked(signed, receipt);
            }
        };
        let approving = async {
            push_bounded(&mut self.state().approvals, signed.asked.clone());
            let route = Route { abandon_after: options.abandon_after, ..Route::write(options.primary_at) };
            let reply = self.write(who, route, Some(signed.asked.ticket), async |ask| ask.approve(&signed.asked).await);
            let receipt = reply.await.ok().inspect(add_early);
            if receipt.is_none() {
                let _ = report_failure.send(());
            }
            receipt
        };
        let watching = async {
            tokio::select! {
                biased;
                receipt = self.await_linked(&signed.shown, options) => receipt.inspect(add_early),
                () = grace_after(failed) => None,
            }
        };
        let (approved, watched) = tokio::join!(approving, watching);
        let receipt = approved.or(watched)?;
        if !options.adds_early {
            self.linked(signed, &receipt);
        }
        Some(receipt)
    }

    /// Watches a ticket as its companion until the ticket ends.
    pub async fn await_linked(&self, shown: &Shown, options: &LinkOptions) -> Option<Receipt> {
        let (who, mut breaks) = (Actor::new(format!("{} waits", shown.name)), options.watch_breaks);
        let reply = self.driver.retry(&who, Route::read(options.companion_at), async |ask| {
            let within = breaks.take().unwrap_or(WATCH);
            ask.watch_linked((&shown.device, &shown.ticket), request_id(&self.driver.env), within).await
        });
        reply.await.ok().map(|(_, receipt)| receipt)
    }

    /// Adds the linked companion and removes the session that it replaced.
    pub fn linked(&self, signed: &SignedApproval, receipt: &Receipt) {
        self.remove(signed.asked.replaces.as_slice());
        self.add(Member { device: signed.shown.device.clone(), session: receipt.session, ..signed.by.clone() });
    }

    /// Opens a ticket and ends it without a link: the primary denies it, or else the companion cancels it.
    pub async fn drop_ticket(&self, who: &Actor, at: usize, is_denied: bool) {
        let Some(shown) = self.open(at).await else { return };
        let (route, request) = (Route::write(at), request_id(&self.driver.env));
        if is_denied {
            let Some(primary) = self.scan(who, &shown, (&self.primary(), at)).await else { return };
            self.driver.retry(who, route, async |ask| ask.deny(&primary, &shown.ticket, request).await).await;
        } else {
            let who = Actor::new(&shown.name);
            self.driver.retry(&who, route, async |ask| ask.cancel(&shown.device, &shown.ticket, request).await).await;
        }
    }
}

impl super::Driver {
    /// Signs an approval that links this device key.
    pub fn approval(&self, by: &Member, (ticket, device_key): (TicketId, DeviceKey), options: &LinkOptions) -> Asked {
        let (request, replaces) = (request_id(&self.env), options.replaces);
        let approve = Approve { ticket, device_key, replaces, envelope: b"opaque to the cluster".to_vec() };
        let message = self.client(options.primary_at).approval(by, &approve, request);
        Asked { account: by.account.clone(), ticket, device_key, request, replaces, message }
    }
}

/// Completes [`GRACE`] after the approval has failed, and never if it succeeded.
async fn grace_after(failed: oneshot::Receiver<()>) {
    match failed.await {
        Ok(()) => tokio::time::sleep(GRACE).await,
        Err(_) => std::future::pending().await,
    }
}
