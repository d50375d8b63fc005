//! Reads the tickets that counting needs, for their segment and state. Only the flush reads from other nodes, so no
//! call or log entry waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::{FutureExt as _, StreamExt as _};
use kindred_core::id::{ShardId, TicketId};
use kindred_core::model::Ticket;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::shards::{Consistency, Shards};

use crate::routing::{REMOTE_READ_TIMEOUT, or_held_ticket, query_nearest};

/// Concurrent ticket reads, which bounds the load that a retry storm puts on other nodes.
const READ_CONCURRENCY: usize = 32;

pub(super) type Tickets = BTreeMap<TicketId, Arc<Ticket>>;

/// Reads tickets from their nearest replicas. Omits those that do not exist or do not arrive in time.
pub(super) async fn read_tickets(shards: &dyn Shards, ids: BTreeSet<TicketId>) -> Tickets {
    if ids.is_empty() {
        return Tickets::new();
    }
    let reads: Vec<_> = ids.into_iter().map(|id| read_ticket(shards, id)).collect();
    let reads = futures::stream::iter(reads).buffer_unordered(READ_CONCURRENCY);
    let found: Vec<_> = reads.take_until(tokio::time::sleep(REMOTE_READ_TIMEOUT)).collect().await;
    found.into_iter().flatten().map(|ticket| (ticket.id, ticket)).collect()
}

async fn read_ticket(shards: &dyn Shards, id: TicketId) -> Option<Arc<Ticket>> {
    let shard = shards.map().ticket(&id)?;
    let nearest = query_nearest(shards, shard, Query::Ticket(id)).await?;
    match or_held_ticket(shards, nearest, id).await?.answer {
        Answer::Ticket(answer) => Some(answer?.ticket),
        _ => None,
    }
}

/// Queries the local replica. Returns `None` unless the answer is immediately available.
pub(super) fn read_local(shards: &dyn Shards, shard: ShardId, query: Query) -> Option<Answer> {
    if !shards.has_replica(shard) {
        return None;
    }
    Some(shards.query(shard, query, Consistency::Local).now_or_never()?.ok()?.answer)
}

pub(super) fn local_ticket(shards: &dyn Shards, id: &TicketId) -> Option<Ticket> {
    let shard = shards.map().ticket(id)?;
    match read_local(shards, shard, Query::Ticket(*id))? {
        Answer::Ticket(answer) => Some(answer?.ticket.as_ref().clone()),
        _ => None,
    }
}

/// Whether reading the ticket takes a request to another node.
pub(super) fn is_remote(shards: &dyn Shards, id: &TicketId) -> bool {
    let may_be_held = || shards.registry().settings.holds_tickets() && local_ticket(shards, id).is_none();
    shards.map().ticket(id).is_some_and(|shard| !shards.has_replica(shard) || may_be_held())
}
