//! Bugs in `WatchTicket` and `WatchAccount`.

use std::collections::VecDeque;
use std::sync::Arc;

use kindred_core::id::{AccountId, ShardId, TicketId};
use kindred_core::model::{Account, Receipt, SetChange};
use kindred_core::mutants;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::pb::pairing::v1::watch_ticket_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::status::Failure;

use crate::routing::{ShardRouter, query_nearest};
use crate::watches::freshness::Freshness;

/// A ticket that the local replica lacks is reported as missing.
pub(crate) async fn trust_local_absence(router: &ShardRouter, shard: ShardId, id: &TicketId) -> Result<(), Failure> {
    if !mutants::is("watch-trusts-local-absence") {
        return Ok(());
    }
    match query_nearest(router.shards(), shard, Query::Ticket(*id)).await.map(|read| read.answer) {
        Some(Answer::Ticket(None)) => Err(Failure::new(Reason::TicketNotFound)),
        _ => Ok(()),
    }
}

/// The account's newest session is taken for the one that an approved ticket links.
pub(crate) async fn guess_receipt(router: &ShardRouter, shard: ShardId, id: &AccountId) -> Option<Receipt> {
    if !mutants::is("watch-guesses-receipt") {
        return None;
    }
    let read = router.query_recent(shard, Query::Account(id.clone())).await?;
    let Answer::Account(Some(account)) = read.answer else { return None };
    let (newest, siblings) = account.sessions.split_last()?;
    Some(Receipt {
        session: newest.id,
        seq: newest.seq,
        version_before: account.set_version.saturating_sub(1),
        version_after: account.set_version,
        digest_after: account.set_digest,
        sessions_before: siblings.iter().map(|session| session.id).collect(),
        sessions_after: account.sessions.iter().map(|session| session.id).collect(),
        log_index: read.applied_index,
    })
}

/// A ticket watch that has sent an event never reports a refusal.
pub(crate) fn withholds_refusal(event: &Event, has_sent: bool) -> bool {
    matches!(event, Event::Refused(_)) && has_sent && mutants::is("watch-withholds-refusal")
}

/// A resumed account watch skips the changes that its caller has missed.
pub(crate) fn resume_watch_from_latest(requested: u64, current: u64) -> u64 {
    if mutants::is("watch-resumes-from-latest") { current } else { requested }
}

/// An account watch sends the last of its pending changes first.
pub(crate) fn reorder_changes(next: Option<SetChange>, pending: &mut VecDeque<SetChange>) -> Option<SetChange> {
    if pending.is_empty() || !mutants::is("watch-out-of-order") {
        return next;
    }
    pending.push_front(next?);
    pending.pop_back()
}

/// A shard's monitor stays confirmed when its read fails or is late.
pub(crate) fn stay_confirmed(result: Freshness) -> Freshness {
    if mutants::is("monitor-stays-confirmed") { Freshness::Confirmed } else { result }
}

/// An account watch that must ask the leader believes the nearest replica instead, if that shows no change.
pub(crate) async fn poll_own_replica(
    router: &ShardRouter,
    shard: ShardId,
    id: &AccountId,
    version: u64,
) -> Option<Arc<Account>> {
    if !mutants::is("watch-polls-own-replica") {
        return None;
    }
    let read = query_nearest(router.shards(), shard, Query::Account(id.clone())).await?;
    let Answer::Account(Some(account)) = read.answer else { return None };
    (account.set_version == version).then_some(account)
}

/// An idle watch keeps waiting for a notification although its shard is not fresh.
pub(crate) fn never_polls() -> bool {
    mutants::is("idle-watch-never-polls")
}
