//! Handles tickets whose region is unreachable. The companion gets NEW_TICKET instead of waiting for the region.
//!
//! NEW_TICKET does not decide the old ticket: if it was approved, it may have linked or may still. The companion keeps
//! its device key, and a key links only once, so the next ticket is then refused with DEVICE_KEY_ALREADY_LINKED, which
//! names the session.

use std::sync::Arc;

use kindred_core::env::Env;
use kindred_core::id::{ShardId, TicketId};
use kindred_core::model::{TicketOutcome, TicketState};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::reason::Reason;
use kindred_wire::shards::Consistency;
use kindred_wire::status::{Failure, LOST_REGION};

use super::early_link::mark_linked;
use super::tickets::{TicketRead, Tickets};
use crate::routing::accounts::AccountRouter;
use crate::routing::unreachable_shards::UnreachableShards;
use crate::routing::{ShardRouter, query_nearest};
use crate::subsystems::Subsystems;

/// How long a shard must be without a leader to count as unreachable. A cross-region election takes up to 5 s.
const UNREACHABLE_AFTER_MS: u64 = 8_000;
/// A shard counts as able to accept a new ticket if its nearest replica has heard from a leader within this time.
const HEALTHY_WITHIN_MS: u64 = 2_000;

pub(super) struct RegionOutages {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    tickets: Tickets,
    /// The shards of which no replica answers.
    unreadable_shards: UnreachableShards,
}

impl RegionOutages {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            tickets: Tickets::new(shared),
            unreadable_shards: UnreachableShards::default(),
        }
    }

    /// Reads a ticket, but fails with NEW_TICKET if the ticket's shard is in another region and unreachable. It does so
    /// only while the local region's shard is healthy, which shows that this node is not the one cut off.
    pub(super) async fn read_ticket_unless_outage(&self, id: &TicketId) -> Result<TicketRead, Failure> {
        let map = self.router.shards().map();
        let here = self.router.shards().region();
        if id.region() != here
            && let (Some(shard), Some(own_shard)) = (map.ticket(id), map.slot(here, id.slot()))
            && self.leaderless_ms(shard).await.is_some_and(|ms| ms >= UNREACHABLE_AFTER_MS)
            && self.nearest_age_ms(own_shard).await.is_some_and(|age_ms| age_ms < HEALTHY_WITHIN_MS)
        {
            return Err(Failure::new(Reason::NewTicket).with(LOST_REGION, self.router.region_name(id.region())));
        }
        self.tickets.read(id).await
    }

    /// Checks whether a ticket in an unreachable region has linked, and if so returns it in the LINKED state. Consults
    /// the nearest replica and, if that shows the ticket as approved, the account's home region.
    pub(super) async fn linked_despite_outage(&self, id: &TicketId) -> Option<TicketRead> {
        let local = query_nearest(self.router.shards(), self.router.ticket_shard(id).ok()?, Query::Ticket(*id)).await?;
        let Answer::Ticket(Some(mut answer)) = local.answer else { return None };
        if let TicketState::Approved { scan, .. } = &answer.ticket.state {
            let query = Query::Outcome(scan.account.clone(), *id);
            let (_, home) = self.accounts.query(&scan.account, "", query, Consistency::Linearizable).await.ok()?;
            let Answer::Outcome(Some(TicketOutcome::Linked(receipt))) = home.answer else { return None };
            mark_linked(&mut answer, receipt);
        }
        let is_linked = matches!(answer.ticket.state, TicketState::Linked { .. });
        is_linked.then_some(TicketRead { answer, shard: local.shard, applied_index: local.applied_index })
    }

    /// How long the shard has been without a leader. If none of its replicas is reachable, as when its region keeps
    /// them all, this counts from when this node first noticed.
    async fn leaderless_ms(&self, shard: ShardId) -> Option<u64> {
        let is_remote = !self.router.shards().has_replica(shard);
        let has_leader = is_remote && self.router.shards().leader(shard).is_some();
        let age_ms = if has_leader { Some(0) } else { self.nearest_age_ms(shard).await };
        if is_remote && age_ms.is_none() {
            return Some(self.unreadable_shards.record_failure(shard, self.env.clock.monotonic_ms()));
        }
        self.unreadable_shards.clear(shard);
        age_ms
    }

    async fn nearest_age_ms(&self, shard: ShardId) -> Option<u64> {
        Some(query_nearest(self.router.shards(), shard, Query::Map).await?.age_ms)
    }
}
