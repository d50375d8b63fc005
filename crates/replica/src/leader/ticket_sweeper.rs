//! Expires the tickets in a leader's memory, and tells the other nodes of those that have ended.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_core::id::TicketId;
use kindred_core::limits::TICK_INTERVAL_MS;
use kindred_core::outcome::Aggregate;
use tokio::time::timeout;

use crate::base::codec::Compact as _;
use crate::host::registry::RegistryCache;
use crate::replica::Replica;
use crate::replica::holding::Holder;
use crate::state::held_tickets::Sweep;
use crate::transport::client::PeerPool;
use crate::transport::frames::{Frame, Kind};

const SWEEP_INTERVAL: Duration = Duration::from_millis(TICK_INTERVAL_MS);

pub(crate) struct TicketSweeper {
    pub(crate) peers: Arc<PeerPool>,
    pub(crate) registry: Arc<RegistryCache>,
}

impl TicketSweeper {
    /// Runs until aborted, unless the shard is one without tickets.
    pub(crate) async fn run(&self, replica: &Replica) {
        let holder = Holder(replica);
        while replica.home().is_some() {
            let next = timeout(SWEEP_INTERVAL, self.registry.changed());
            let is_enabled = self.registry.read().settings.holds_tickets();
            holder.tickets().is_enabled = is_enabled;
            let now_ms = replica.state.read(|_, live| replica.state.estimate_time_ms(live));
            let Sweep { ended, to_store } = holder.tickets().sweep(now_ms);
            if !ended.is_empty() {
                self.announce(replica, ended).await;
            }
            holder.store_all(to_store).await;
            let _ = next.await;
        }
    }

    /// A lost frame is not repeated, because a watch also reads its ticket periodically.
    async fn announce(&self, replica: &Replica, ended: Vec<TicketId>) {
        let frame = Frame::request(replica.shard().0, 0, Kind::TicketsEnded, ended.encode());
        replica.state.notify(&Vec::from_iter(ended.into_iter().map(Aggregate::Ticket)));
        let peers = self.peers.all();
        let calls: Vec<_> = peers.iter().map(|peer| peer.call(frame.clone(), SWEEP_INTERVAL)).collect();
        join_all(calls).await;
    }
}
