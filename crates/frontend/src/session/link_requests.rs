//! The `WatchAccount` events for requests to link by code. They change no session and are best effort: they come from
//! the nearest replica, and membership changes are sent first.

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
    has_failed: bool,
}

impl LinkRequests {
    pub(crate) fn new(router: Arc<ShardRouter>, account: AccountId, shard: ShardId) -> Self {
        Self { router, account, shard, announced: None, has_failed: false }
    }

    pub(crate) fn set_shard(&mut self, shard: ShardId) {
        self.shard = shard;
    }

    /// Whether there may be an event that no notification announces: a request expires without a write.
    pub(crate) fn needs_polling(&self) -> bool {
        self.announced.is_some() || self.has_failed
    }

    /// Returns the next start or end of a request to link by code, if any. One request ends before the next starts.
    pub(crate) async fn next_event(&mut self) -> Option<Event> {
        // A local read suffices, because this replica woke the watcher.
        let query = Query::Code(self.account.clone());
        let read = self.router.query(self.shard, query, Consistency::Local).await;
        self.has_failed = read.is_err();
        let Answer::Code(code) = read.ok()?.answer else { return None };
        let code = code.filter(|code| code.state != CodeState::Over);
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
