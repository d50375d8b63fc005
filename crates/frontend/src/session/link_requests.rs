//! The `WatchAccount` events for requests to link by code. They change no session and are best effort: they come from
//! the nearest replica, a failed read is not retried, and membership changes are sent first.

use std::sync::Arc;

use kindred_core::code::CodeState;
use kindred_core::id::{AccountId, ShardId, TicketId};
use kindred_core::state_machine::query::{Answer, CodeAnswer, Query};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::shards::Consistency;

use crate::routing::ShardRouter;

pub(crate) struct LinkRequests {
    router: Arc<ShardRouter>,
    account: AccountId,
    shard: ShardId,
    announced: Option<TicketId>,
}

impl LinkRequests {
    pub(crate) fn new(router: Arc<ShardRouter>, account: AccountId, shard: ShardId) -> Self {
        Self { router, account, shard, announced: None }
    }

    pub(crate) fn set_shard(&mut self, shard: ShardId) {
        self.shard = shard;
    }

    /// Returns the next start or end of a request to link by code, if any. One request ends before the next starts.
    pub(crate) async fn next_event(&mut self) -> Option<Event> {
        // A local read suffices, because this replica woke the watcher.
        let query = Query::Code(self.account.clone());
        let code = match self.router.query(self.shard, query, Consistency::Local).await {
            Ok(read) => match read.answer {
                Answer::Code(code) => code.filter(|code| code.state != CodeState::Over),
                _ => return None,
            },
            Err(_) => return None,
        };
        let current = code.as_ref().map(|code| code.ticket);
        if self.announced == current {
            return None;
        }
        if let Some(ticket) = self.announced.take() {
            let ticket = convert::raw(ticket.as_bytes());
            return Some(Event::LinkRequestOver(pb::LinkRequestOver { ticket }));
        }
        self.announced = current;
        code.map(|code| Event::LinkRequested(link_requested(&code)))
    }
}

fn link_requested(code: &CodeAnswer) -> pb::LinkRequested {
    pb::LinkRequested {
        ticket: convert::raw(code.ticket.as_bytes()),
        device: Some(convert::device(&code.requester.device)),
        location: code.requester.location.clone(),
        age_ms: code.age_ms,
        ttl_ms: code.ttl_ms,
    }
}
