//! Handles tickets whose region is unreachable. The companion gets NEW_TICKET instead of waiting for the region.
//!
//! NEW_TICKET does not decide the old ticket: if it was approved, it may have linked or may still. The companion keeps
//! its device key, and a key links only once, so the next ticket is then refused with DEVICE_KEY_ALREADY_LINKED, which
//! names the session.

use std::sync::Arc;

use futures::FutureExt as _;
use kindred_core::id::{ShardId, TicketId};
use kindred_core::model::{TicketOutcome, TicketState};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::{Failure, LOST_REGION};

use crate::context::ServiceContext;
use crate::pairing::ticket_read::TicketRead;

/// How long a shard must be without a leader to count as unreachable. A cross-region election takes up to 5 s.
const UNREACHABLE_AFTER_MS: u64 = 8_000;
/// A shard counts as able to accept a new ticket if its local replica has heard from a leader within this time.
const HEALTHY_WITHIN_MS: u64 = 2_000;

impl ServiceContext {
    /// Reads a ticket, but fails with NEW_TICKET if the ticket's shard is in another region and unreachable. It does so
    /// only while the local region's shard is healthy, which shows that this node is not the one cut off.
    pub(super) async fn read_ticket_unless_outage(&self, id: &TicketId) -> Result<TicketRead, Failure> {
        let age_ms = |shard: Option<ShardId>| Some(self.query_local_now(shard?, Query::Map)?.age_ms);
        let (map, here) = (self.shards().map(), self.shards().region());
        if id.region() != here
            && age_ms(map.ticket(id)).is_some_and(|age_ms| age_ms >= UNREACHABLE_AFTER_MS)
            && age_ms(map.slot(here, id.slot())).is_some_and(|age_ms| age_ms < HEALTHY_WITHIN_MS)
        {
            return Err(Failure::new(Reason::NewTicket).with(LOST_REGION, self.region_name(id.region())));
        }
        self.read_ticket(id).await
    }

    /// Checks whether a ticket in an unreachable region has linked, and if so returns it in the LINKED state. Consults
    /// the local replica and, if that shows the ticket as approved, the account's home region.
    pub(super) async fn linked_despite_outage(&self, id: &TicketId) -> Option<TicketRead> {
        let local = self.query_local_now(self.ticket_shard(id).ok()?, Query::Ticket(*id))?;
        let Answer::Ticket(Some(mut answer)) = local.answer else { return None };
        if let TicketState::Approved { scan, envelope, .. } = answer.ticket.state.clone() {
            let query = Query::Outcome(scan.account.clone(), *id);
            let (_, home) = self.query_account(&scan.account, "", query, Consistency::Linearizable).await.ok()?;
            let Answer::Outcome(Some(TicketOutcome::Linked(receipt))) = home.answer else { return None };
            let ticket = Arc::make_mut(&mut answer.ticket);
            ticket.state = TicketState::Linked { account: scan.account, receipt, envelope };
            ticket.version += 1;
        }
        let is_linked = matches!(answer.ticket.state, TicketState::Linked { .. });
        is_linked.then_some(TicketRead { answer, shard: local.shard, applied_index: local.applied_index })
    }

    /// Queries the local replica. Returns `None` unless the answer is immediately available.
    pub(super) fn query_local_now(&self, shard: ShardId, query: Query) -> Option<ReadResult> {
        self.shards().query(shard, query, Consistency::Local).now_or_never()?.ok()
    }
}
