//! Tells a watch of a link before the ticket records it. Within a region the ticket's shard defers `Settle`, so the
//! watch reads the outcome at the account. An outcome never changes, so any replica that has it may answer.
//!
//! **Invariant:** the watch reports exactly the state that `Settle` will give the ticket (I45).

use std::sync::Arc;

use kindred_core::id::{AccountId, TicketId};
use kindred_core::model::{Receipt, TicketOutcome, TicketState};
use kindred_core::mutant;
use kindred_core::outcome::Aggregate;
use kindred_core::state_machine::query::{Answer, Query, TicketAnswer};
use kindred_wire::shards::BoxFuture;

use super::tickets::TicketRead;
use crate::routing::ShardRouter;

/// How often the outcome is read without a notification, which a slot migration could have sent elsewhere.
const POLL_INTERVAL_MS: u64 = 1_000;

/// If the ticket in `read` awaits an account in its region, returns a future of the LINKED ticket. The future stays
/// pending after any other outcome and while the account cannot be read, so the caller must also follow the ticket.
pub(super) fn follow(router: &Arc<ShardRouter>, read: &TicketRead) -> Option<BoxFuture<'static, TicketRead>> {
    let account = read.answer.ticket.awaited_regional_account()?.clone();
    let router = router.clone();
    let mut read = TicketRead { answer: read.answer.clone(), ..*read };
    Some(Box::pin(async move {
        let id = read.answer.ticket.id;
        let Some(receipt) = wait_for_receipt(&router, &account, id).await else { return std::future::pending().await };
        mark_linked(&mut read.answer, receipt);
        read
    }))
}

/// `None` if the ticket has another outcome. Those are settled at once.
async fn wait_for_receipt(router: &ShardRouter, account: &AccountId, ticket: TicketId) -> Option<Receipt> {
    loop {
        let shard = router.account_shard(ticket.region(), account).ok()?;
        mutant! { if let Some(it) = crate::mutants::guess_receipt(router, shard, account).await { return Some(it) } }
        // Subscribe before reading, or a link in between would be missed.
        let changed = router.shards().changed(shard, Aggregate::Account(account.clone()), POLL_INTERVAL_MS);
        match router.query_recent(shard, Query::Outcome(account.clone(), ticket)).await.map(|read| read.answer) {
            Some(Answer::Outcome(Some(TicketOutcome::Linked(receipt)))) => return Some(receipt),
            Some(Answer::Outcome(Some(_))) => return None,
            _ => changed.await,
        }
    }
}

/// Changes an APPROVED ticket as `Settle` will.
pub(super) fn mark_linked(answer: &mut TicketAnswer, receipt: Receipt) {
    let ticket = Arc::make_mut(&mut answer.ticket);
    if let TicketState::Approved { scan, envelope, .. } = &mut ticket.state {
        ticket.state =
            TicketState::Linked { account: scan.account.clone(), receipt, envelope: std::mem::take(envelope) };
        ticket.version += 1;
    }
}
