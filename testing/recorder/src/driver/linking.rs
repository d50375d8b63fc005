//! Links a companion: open a ticket, scan it, sign the approval, then wait for the result on both devices.

use std::time::Duration;

use kindred_client::{Approve, Device, LinkedDevice, request_id};
use kindred_core::id::{PublicKey, SessionId, TicketId};
use kindred_core::model::{Device as DeviceInfo, Receipt, Requester};
use tokio::sync::oneshot;

use super::{Actor, Route, TestAccount, device_info, push_bounded};
use crate::{DisplayedTicket, PreparedApproval, RecordingClient};

/// The timeout of one ticket watch. The companion then tries the next node.
const WATCH_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the companion keeps watching after the approval has failed.
const GRACE: Duration = Duration::from_secs(1);

#[derive(Clone, Default)]
pub struct LinkOptions {
    /// The node through which the companion opens and watches its ticket.
    pub companion_at: usize,
    /// The node that the approving device tries first.
    pub primary_at: usize,
    pub replaces: Option<SessionId>,
    /// The approving device, if it is not the primary.
    pub approver: Option<LinkedDevice>,
    /// Drops the approval's first attempt after this time.
    pub abandon_after: Option<Duration>,
    /// Does not retry the approval.
    pub gives_up: bool,
    /// Breaks the first ticket watch after this time.
    pub watch_breaks_after: Option<Duration>,
    /// Adds the companion to the account as soon as one device has the receipt, without waiting for the other.
    pub adds_early: bool,
}

impl LinkOptions {
    pub fn via(companion_at: usize, primary_at: usize) -> Self {
        Self { companion_at, primary_at, ..Self::default() }
    }
}

/// An approval that can be sent any number of times.
pub struct SignedApproval {
    pub displayed: DisplayedTicket,
    pub approval: PreparedApproval,
    pub approver: LinkedDevice,
}

impl TestAccount {
    /// Links a new companion. Returns the receipt if either device received it.
    pub async fn link(&self, actor: &Actor, options: &LinkOptions) -> Option<Receipt> {
        let displayed = self.open(options.companion_at).await?;
        let signed = self.sign(actor, displayed, options).await?;
        self.finish(actor, &signed, options).await
    }

    pub async fn open(&self, node: usize) -> Option<DisplayedTicket> {
        self.open_as(self.driver.device(), "web", node).await
    }

    pub async fn open_as(&self, device: Device, platform: &str, node: usize) -> Option<DisplayedTicket> {
        self.open_with(device, device_info(platform, ""), node).await
    }

    /// Opens a ticket for an app with the platform and version of `info`.
    pub async fn open_with(&self, device: Device, info: DeviceInfo, node: usize) -> Option<DisplayedTicket> {
        let name = self.next_companion();
        let info = DeviceInfo { display_name: name.as_bytes().to_vec(), ..info };
        let requester = Requester { device: info, location: "somewhere".into() };
        let request = request_id(&self.driver.env);
        let actor = Actor::new(&name);
        let reply = self
            .driver
            .retry(&actor, Route::write(node), async |client| client.open(&device, &requester, request).await);
        let reply = reply.await.ok()?;
        let displayed = DisplayedTicket::of(name, device, reply)?;
        push_bounded(&mut self.state().tickets, displayed.clone());
        Some(displayed)
    }

    /// Scans a ticket. Returns the scanning device, updated to the `auth_epoch` in the reply.
    pub async fn scan(
        &self,
        actor: &Actor,
        displayed: &DisplayedTicket,
        (approver, first): (&LinkedDevice, usize),
    ) -> Option<LinkedDevice> {
        let request = request_id(&self.driver.env);
        let scan = async |client: RecordingClient<'_>| {
            // Half of the scans ignore the nonce in the QR code, as older apps do.
            match request.0[0].is_multiple_of(2) && !displayed.payload.is_empty() {
                true => client.scan_payload(approver, displayed, request).await,
                false => client.scan(approver, (&displayed.ticket, &displayed.qr.reference), request).await,
            }
        };
        let (approver, _) = self.write(actor, Route::write(first), Some(displayed.ticket), scan).await.ok()?;
        self.observe_epoch(approver.auth_epoch);
        Some(approver)
    }

    pub async fn sign(
        &self,
        actor: &Actor,
        displayed: DisplayedTicket,
        options: &LinkOptions,
    ) -> Option<SignedApproval> {
        let approver = options.approver.as_ref().map_or_else(|| self.primary(), |approver| self.with_epoch(approver));
        let approver = self.scan(actor, &displayed, (&approver, options.primary_at)).await?;
        let approval = self.driver.approval(&approver, (displayed.ticket, displayed.qr.device_key), options);
        Some(SignedApproval { displayed, approval, approver })
    }

    /// Sends the approval while the companion watches its ticket. Returns the receipt if either device received it.
    pub async fn finish(&self, actor: &Actor, signed: &SignedApproval, options: &LinkOptions) -> Option<Receipt> {
        let (report_failure, failed) = oneshot::channel();
        let add_early = |receipt: &Receipt| {
            if options.adds_early {
                self.add_linked(signed, receipt);
            }
        };
        let approving = async {
            push_bounded(&mut self.state().approvals, signed.approval.clone());
            let abandon_after = options.abandon_after;
            let gives_up = options.gives_up;
            let route = Route { abandon_after, gives_up, ..Route::write(options.primary_at) };
            let mut attempt = u32::from(signed.approval.request.0[0]);
            let reply = self.write(actor, route, Some(signed.approval.ticket), async |client| {
                attempt += 1;
                client.approve_as(&signed.approver, &signed.approval.signed_again(&signed.approver, attempt)).await
            });
            let receipt = reply.await.ok().inspect(add_early);
            if receipt.is_none() {
                let _ = report_failure.send(());
            }
            receipt
        };
        let watching = async {
            tokio::select! {
                biased;
                receipt = self.await_linked(&signed.displayed, options) => receipt.inspect(add_early),
                () = grace_after(failed) => None,
            }
        };
        let (approved, watched) = tokio::join!(approving, watching);
        let receipt = approved.or(watched)?;
        if !options.adds_early {
            self.add_linked(signed, &receipt);
        }
        Some(receipt)
    }

    /// Watches a ticket as its companion until the ticket ends.
    pub async fn await_linked(&self, displayed: &DisplayedTicket, options: &LinkOptions) -> Option<Receipt> {
        let actor = Actor::new(format!("{} waits", displayed.name));
        let mut breaks = options.watch_breaks_after;
        let reply = self.driver.retry(&actor, Route::read(options.companion_at), async |client| {
            let timeout = breaks.take().unwrap_or(WATCH_TIMEOUT);
            client.watch_linked((&displayed.device, &displayed.ticket), request_id(&self.driver.env), timeout).await
        });
        reply.await.ok().map(|(_, receipt)| receipt)
    }

    pub fn add_linked(&self, signed: &SignedApproval, receipt: &Receipt) {
        self.remove(signed.approval.replaces.as_slice());
        self.add(LinkedDevice {
            device: signed.displayed.device.clone(),
            session: receipt.session,
            ..signed.approver.clone()
        });
    }

    /// Opens a ticket and ends it without a link: the primary denies it, or else the companion cancels it.
    pub async fn drop_ticket(&self, actor: &Actor, node: usize, is_denied: bool) {
        let Some(displayed) = self.open(node).await else { return };
        let route = Route::write(node);
        let request = request_id(&self.driver.env);
        if is_denied {
            let Some(primary) = self.scan(actor, &displayed, (&self.primary(), node)).await else { return };
            self.driver
                .retry(actor, route, async |client| client.deny(&primary, &displayed.ticket, request).await)
                .await;
        } else {
            let actor = Actor::new(&displayed.name);
            self.driver
                .retry(&actor, route, async |client| client.cancel(&displayed.device, &displayed.ticket, request).await)
                .await;
        }
    }
}

impl super::Driver {
    pub fn approval(
        &self,
        approver: &LinkedDevice,
        (ticket, device_key): (TicketId, PublicKey),
        options: &LinkOptions,
    ) -> PreparedApproval {
        let request = request_id(&self.env);
        let replaces = options.replaces;
        let approve = Approve { ticket, device_key, replaces, envelope: b"opaque to the cluster".to_vec() };
        let message = self.client(options.primary_at).approval(approver, &approve, request);
        PreparedApproval { account: approver.account.clone(), ticket, device_key, request, replaces, message }
    }
}

/// Completes [`GRACE`] after the approval has failed, and never if it succeeded.
async fn grace_after(failed: oneshot::Receiver<()>) {
    match failed.await {
        Ok(()) => tokio::time::sleep(GRACE).await,
        Err(_) => std::future::pending().await,
    }
}
