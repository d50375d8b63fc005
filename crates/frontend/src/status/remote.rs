//! What counting needs from shards that this node lacks: a ticket's segment and state, and whether a pairing with a
//! held error has moved on. The requests are made by the flush, so no call or log entry waits for them.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::StreamExt as _;
use kindred_core::id::TicketId;
use kindred_core::model::Ticket;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_health::recorder::Observation;
use kindred_wire::routing::health::{Ending, HealthObserver as _, HealthRequest, Origin};
use kindred_wire::shards::Shards;
use kindred_wire::status::Failure;

use super::calls::Call;
use super::monitor::{Monitor, ticket_origin};
use crate::context::nearby::{REMOTE_READ_TIMEOUT, query_nearest};

/// Concurrent ticket reads, which bounds the load that a retry storm puts on other nodes.
const READ_CONCURRENCY: usize = 32;

pub(super) type Tickets = BTreeMap<TicketId, Arc<Ticket>>;

/// Something to count at the next flush, once its ticket has been read.
pub(super) enum Deferred {
    Refusal(Call, Failure),
    /// The origin applies if the ticket is gone.
    Handoff(TicketId, Origin, Vec<Observation>),
}

impl Monitor {
    pub(super) async fn count_deferred(self: &Arc<Self>, shards: &dyn Shards, deferred: Vec<Deferred>) {
        let ticket_of = |item: &Deferred| match item {
            Deferred::Refusal(call, _) => call.ticket(),
            Deferred::Handoff(id, ..) => Some(*id),
        };
        let ids = deferred.iter().filter_map(ticket_of).collect();
        let tickets = read_tickets(shards, ids).await;
        for item in deferred {
            let ticket = ticket_of(&item).and_then(|id| tickets.get(&id)).map(Arc::as_ref);
            match item {
                Deferred::Refusal(call, failure) => self.attribute(shards, &call, ticket, &failure),
                Deferred::Handoff(id, origin, observations) => {
                    let known = ticket.map(|it| ticket_origin(&id, &it.requester.device, it.terms.as_ref()));
                    self.count(&known.unwrap_or(origin), &observations);
                }
            }
        }
    }

    /// The attempts among `held` that any node has recently seen move on.
    pub(super) async fn overcome_anywhere(&self, shards: &dyn Shards, held: Vec<Ending>) -> BTreeSet<u64> {
        if held.is_empty() || !shards.registry().is_partial() {
            return BTreeSet::new();
        }
        let request = HealthRequest { held, ..HealthRequest::default() };
        let asks: Vec<_> =
            shards.health_peers().into_keys().map(|it| shards.peer_health(it, request.clone())).collect();
        let replies = futures::future::join_all(asks).await.into_iter().flatten();
        replies.chain([self.answer(request)]).flat_map(|reply| reply.overcome).collect()
    }
}

/// Reads tickets from their nearest replicas. Omits those that do not exist or do not arrive in time.
pub(super) async fn read_tickets(shards: &dyn Shards, ids: BTreeSet<TicketId>) -> Tickets {
    let reads: Vec<_> = ids.into_iter().map(|id| read_ticket(shards, id)).collect();
    let reads = futures::stream::iter(reads).buffer_unordered(READ_CONCURRENCY);
    let found: Vec<_> = reads.take_until(tokio::time::sleep(REMOTE_READ_TIMEOUT)).collect().await;
    found.into_iter().flatten().map(|ticket| (ticket.id, ticket)).collect()
}

async fn read_ticket(shards: &dyn Shards, id: TicketId) -> Option<Arc<Ticket>> {
    let shard = shards.map().ticket(&id)?;
    match query_nearest(shards, shard, Query::Ticket(id)).await?.answer {
        Answer::Ticket(answer) => Some(answer?.ticket),
        _ => None,
    }
}
