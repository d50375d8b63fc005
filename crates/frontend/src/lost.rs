//! Tickets whose region is lost. Their companions are told NEW_TICKET, and do not wait for it to come back.
//!
//! That decides nothing: a ticket that was approved may have linked, or may still. The companion keeps its device key, and a key is
//! linked once; the next ticket is then refused with DEVICE_KEY_ALREADY_LINKED, which names the session.

use futures::FutureExt as _;
use kindred_core::command::{Answer, Query, TicketAnswer};
use kindred_core::id::{ShardId, TicketId};
use kindred_core::model::{TicketOutcome, TicketState};
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, Observed};
use kindred_wire::status::{Failure, LOST_REGION};

use crate::front::Front;

/// A shard without a leader for so long is lost; an election between distant regions takes up to 5 s.
const LOST_AFTER_MS: u64 = 8_000;
/// A shard whose leader was heard within this time would take a new ticket.
const WELL_WITHIN_MS: u64 = 2_000;

impl Front {
    /// As [`Front::read_ticket`]; NEW_TICKET if its shard is lost while this region's is well, so that it is not this node that is cut
    /// off.
    pub(crate) async fn read_unless_lost(&self, id: &TicketId) -> Result<(TicketAnswer, u64), Failure> {
        let age_ms = |shard: Option<ShardId>| Some(self.as_it_is_here(shard?, Query::Map)?.age_ms);
        let (map, here) = (self.shards().map(), self.shards().region());
        if id.region() != here
            && age_ms(map.ticket(id)).is_some_and(|age_ms| age_ms >= LOST_AFTER_MS)
            && age_ms(map.slot(here, id.slot())).is_some_and(|age_ms| age_ms < WELL_WITHIN_MS)
        {
            return Err(Failure::new(Reason::NewTicket).with(LOST_REGION, self.region_name(id.region())));
        }
        self.read_ticket(id).await
    }

    /// The ticket as its shard would have settled it, if the replica here has its approval and the account's home has linked it.
    pub(crate) async fn linked_after_all(&self, id: &TicketId) -> Option<(TicketAnswer, u64)> {
        let seen = self.as_it_is_here(self.ticket_shard(id).ok()?, Query::Ticket(*id))?;
        let Answer::Ticket(Some(mut answer)) = seen.answer else { return None };
        if let TicketState::Approved { scan, envelope, .. } = answer.ticket.state {
            let query = Query::Outcome(scan.account.clone(), *id);
            let (_, home) = self.query_account(&scan.account, "", query, Consistency::Linearizable).await.ok()?;
            let Answer::Outcome(Some(TicketOutcome::Linked(receipt))) = home.answer else { return None };
            answer.ticket.state = TicketState::Linked { account: scan.account, receipt, envelope };
            answer.ticket.version += 1;
        }
        matches!(answer.ticket.state, TicketState::Linked { .. }).then_some((*answer, seen.applied_index))
    }

    /// What the replica here says, if it need ask nobody.
    fn as_it_is_here(&self, shard: ShardId, query: Query) -> Option<Observed> {
        self.shards().query(shard, query, Consistency::Local).now_or_never()?.ok()
    }
}
