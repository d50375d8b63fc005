//! Conflicting requests that the cluster must order.

use std::time::Duration;

use kindred_client::{Device, request_id};
use kindred_core::id::TicketId;
use kindred_recorder::DisplayedTicket;
use kindred_recorder::driver::{Actor, LinkOptions, Route};

use crate::workload::clients::account::SimAccount;

impl SimAccount {
    /// Approves a ticket and cancels it after the delay `after`. The approval, the companion's watch and the
    /// cancellation must all report the same outcome.
    pub async fn cancel_late(&self, actor: &Actor, options: &LinkOptions, after: Duration) {
        let Some(displayed) = self.open(options.companion_at).await else { return };
        let name = displayed.name.clone();
        let device = displayed.device.clone();
        let ticket = displayed.ticket;
        let Some(signed) = self.sign(actor, displayed, options).await else { return };
        let cancelling = async {
            tokio::time::sleep(after).await;
            self.cancel(&name, (&device, &ticket), options.companion_at).await;
        };
        tokio::join!(self.finish(actor, &signed, options), cancelling);
    }

    /// Scans a ticket and cancels it after the delay `after`. Once the cancellation is acknowledged, no scan binds it.
    pub async fn cancel_during_scan(&self, actor: &Actor, options: &LinkOptions, after: Duration) {
        let Some(displayed) = self.open(options.companion_at).await else { return };
        let cancelling = async {
            tokio::time::sleep(after).await;
            self.cancel(&displayed.name, (&displayed.device, &displayed.ticket), options.companion_at).await;
        };
        let primary = self.primary();
        tokio::join!(self.scan(actor, &displayed, (&primary, options.primary_at)), cancelling);
    }

    /// Cancels a ticket as the companion `name`.
    pub async fn cancel(&self, name: &str, (device, ticket): (&Device, &TicketId), node: usize) {
        let companion = Actor::new(format!("{name} gives up"));
        let request = request_id(&self.clients.env);
        let route = Route::write(node);
        self.clients.retry(&companion, route, async |caller| caller.cancel(device, ticket, request).await).await;
    }

    /// Signs an approval, unlinks all companions, then submits the approval, which the unlink has invalidated.
    pub async fn approve_late(&self, actor: &Actor, options: &LinkOptions) {
        let Some(displayed) = self.open(options.companion_at).await else { return };
        let Some(signed) = self.sign(actor, displayed, options).await else { return };
        self.unlink_others(actor, Route::write(options.primary_at)).await;
        self.finish(actor, &signed, options).await;
    }

    /// Links a device again with the same key. This creates a new session if the old one has ended and is refused
    /// otherwise.
    pub async fn link_again(&self, actor: &Actor, previous: &DisplayedTicket, options: &LinkOptions) {
        let Some(displayed) = self.open_as(previous.device.clone(), "web", options.companion_at).await else { return };
        let Some(signed) = self.sign(actor, displayed, options).await else { return };
        self.finish(actor, &signed, options).await;
    }
}
