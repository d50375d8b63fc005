//! After healing, ends one ticket in each way while its companion watches. The history shows whether it was told.

use std::time::Duration;

use kindred_check::checkers::pairing::code_limit::WRONG_CODES_MAX;
use kindred_check::checkers::pairing::outcome_delivery::DELIVERED_WITHIN_US;
use kindred_client::{Device, request_id};
use kindred_core::id::TicketId;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use tokio::time::sleep;

use crate::workload::clients::account::SimAccount;

/// Longer than the allowed wait, so that a second watch cannot deliver what the first one withheld.
const WATCH_TIMEOUT: Duration = Duration::from_micros(DELIVERED_WITHIN_US).saturating_add(Duration::from_secs(5));
/// Time for a watch to be established, or for a code to reach its account.
const HEAD_START: Duration = Duration::from_millis(500);

/// Links, refuses, denies, cancels and locks a ticket. Companions use `node`. The account must have no typed code.
pub async fn end_tickets(account: &SimAccount, node: usize) {
    // A watch on a connection that a fault left half open would wait in vain.
    let actor = account.actor("auditor");
    let route = Route { is_pinned: true, ..Route::read(node) };
    account.clients.retry(&actor, route, async |caller| caller.list(&account.account).await).await;
    tokio::join!(
        approve(account, account.clients.device(), node),
        // The link is refused, because this key already has a session.
        approve(account, account.primary().device, node),
        deny(account, node),
        cancel(account, node),
        lock(account, node),
    );
}

async fn approve(account: &SimAccount, device: Device, node: usize) -> Option<()> {
    let displayed = account.open_as(device, "web", node).await?;
    let actor = Actor::new(format!("{} is approved", displayed.name));
    let options = LinkOptions::via(node, node + 1);
    let decide = async {
        let signed = account.sign(&actor, displayed.clone(), &options).await?;
        let attempt = async |caller: RecordingClient<'_>| caller.approve_as(&signed.approver, &signed.approval).await;
        account.clients.retry(&actor, Route::write(options.primary_at), attempt).await.ok()
    };
    watch_during(account, &displayed.name, &displayed.device, &displayed.ticket, node, decide).await
}

async fn deny(account: &SimAccount, node: usize) -> Option<()> {
    let displayed = account.open(node).await?;
    let actor = Actor::new(format!("{} is denied", displayed.name));
    let request = request_id(&account.clients.env);
    let decide = async {
        let primary = account.scan(&actor, &displayed, (&account.primary(), node + 1)).await?;
        let attempt = async |caller: RecordingClient<'_>| caller.deny(&primary, &displayed.ticket, request).await;
        account.clients.retry(&actor, Route::write(node + 1), attempt).await.ok()
    };
    watch_during(account, &displayed.name, &displayed.device, &displayed.ticket, node, decide).await
}

async fn cancel(account: &SimAccount, node: usize) -> Option<()> {
    let displayed = account.open(node).await?;
    let decide = account.cancel(&displayed.name, (&displayed.device, &displayed.ticket), node + 1);
    watch_during(account, &displayed.name, &displayed.device, &displayed.ticket, node, decide).await
}

async fn lock(account: &SimAccount, node: usize) -> Option<()> {
    let displayed = account.open_code(node).await?;
    let decide = async {
        account.mistype(&displayed, WRONG_CODES_MAX, node).await;
        // If a wrong code came before the ticket reached its account, the right one is accepted.
        if account.type_code(&account.actor("phone"), (&displayed.code, false), node + 1).await.is_some() {
            account.cancel(&displayed.name, (&displayed.device, &displayed.ticket), node).await;
        }
    };
    watch_during(account, &displayed.name, &displayed.device, &displayed.ticket, node, decide).await
}

/// Watches a ticket as its companion, and runs `decide` once the watch is established.
async fn watch_during(
    account: &SimAccount,
    name: &str,
    device: &Device,
    ticket: &TicketId,
    node: usize,
    decide: impl Future,
) -> Option<()> {
    let clients = &account.clients;
    let actor = Actor::new(format!("{name} waits"));
    let watch = clients.retry(&actor, Route { is_pinned: true, ..Route::read(node) }, async |caller| {
        caller.watch_linked((device, ticket), request_id(&clients.env), WATCH_TIMEOUT).await
    });
    let decide = async {
        sleep(HEAD_START).await;
        decide.await;
    };
    tokio::join!(watch, decide).0.ok().map(drop)
}
