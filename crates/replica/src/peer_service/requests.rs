//! Passes each request that needs no ordering to the part of the node that answers it.

use std::sync::Arc;

use bytes::Bytes;
use kindred_core::id::ShardId;
use kindred_core::mutant;
use openraft::raft::{TransferLeaderRequest, VoteRequest};

use crate::backup::sessions::Sessions;
use crate::base::codec::{Compact as _, encode_transfer_result};
use crate::base::types::Types;
use crate::cluster::joins::JoinHandler;
use crate::cluster::registration::Registration;
use crate::cluster::shard_leaders::ShardLeaders;
use crate::host::failover::LeaderStreams;
use crate::host::running::RunningReplicas;
use crate::lifecycle::bootstrap::Bootstrap;
use crate::lifecycle::store_rebuild::serve_may_rebuild;
use crate::peer_service::shard_requests::ShardRequests;
use crate::raft::election;
use crate::replica::Replica;
use crate::replica::audit::{Audit, Step};
use crate::routing::changes::ChangeWatches;
use crate::routing::exchange::Exchange;
use crate::transport::frames::{Failure, Frame, Kind, PeerError};

/// The handlers of all kinds of request.
pub(crate) struct Requests {
    pub(crate) running: Arc<RunningReplicas>,
    pub(crate) leader_streams: Arc<LeaderStreams>,
    pub(crate) leaders: Arc<ShardLeaders>,
    pub(crate) joins: Arc<JoinHandler>,
    pub(crate) bootstrap: Arc<Bootstrap>,
    pub(crate) exchange: Arc<Exchange>,
    pub(crate) registration: Arc<Registration>,
    pub(crate) shards: ShardRequests,
    pub(crate) watches: Arc<ChangeWatches>,
    pub(crate) backup_sessions: Sessions,
}

impl Requests {
    /// Handles a request that needs no ordering.
    pub(super) async fn handle(&self, caller: &str, frame: &Frame) -> Result<Bytes, PeerError> {
        let shard = ShardId(frame.shard);
        let payload = frame.payload.clone();
        match frame.kind() {
            Kind::Submit => {
                let span = frame.span("serve submit");
                let served = span.scope(self.shards.serve_submit(shard, payload)).await;
                return served.inspect_err(|e| span.fail(&e.failure));
            }
            Kind::Query => {
                let span = frame.span("serve query");
                let served = span.scope(self.shards.serve_query(shard, payload)).await;
                return served.inspect_err(|e| span.fail(&e.failure));
            }
            Kind::Read => {
                let span = frame.span("serve query");
                return self.shards.serve_read(shard, &payload).inspect_err(|e| span.fail(&e.failure));
            }
            Kind::Map => return Ok(self.shards.serve_map()),
            Kind::MayDelete => return self.shards.serve_may_delete(shard, payload).await,
            Kind::Join => return self.joins.serve_join(shard, caller, payload).await,
            Kind::MayLeave => return self.shards.serve_may_leave(shard, payload).await,
            Kind::MayRebuild => return serve_may_rebuild(&self.leaders.router).await,
            Kind::Form => return self.bootstrap.serve_form(caller, payload).await,
            Kind::Heard => return self.exchange.serve_ack_query(payload).await,
            Kind::Changes => return self.shards.serve_changes(shard, caller, payload).await,
            Kind::TicketsEnded => {
                self.watches.notify_tickets(shard, Vec::decode(payload)?);
                return Ok(Bytes::new());
            }
            Kind::Health => return self.exchange.serve_health(payload),
            Kind::Backup => return self.backup_sessions.serve(&self.running, shard, caller, payload).await,
            Kind::Announce => return self.registration.serve_announce(caller, payload).await,
            Kind::Standing => return self.leaders.serve_shard_status(shard).await,
            Kind::HandOver => return self.leaders.serve_transfer_leadership(shard, payload).await,
            _ => {}
        }
        let replica = replica_for(&self.running, frame).ok_or(Failure::NoReplica)?;
        mutant! { if let Some(voted) = crate::mutants::vote_ignoring_log(&replica, frame).await { return voted } }
        let stopped = |_| PeerError::from(Failure::Unavailable);
        let audit = Audit::begin(&replica);
        match frame.kind() {
            Kind::Vote => {
                let request = VoteRequest::<Types>::decode(payload)?;
                audit.end(|| Step::VoteRequested(&request));
                Ok(election::vote(&replica.raft, request).await.map_err(stopped)?.encode())
            }
            Kind::PreVote => {
                let request = VoteRequest::<Types>::decode(payload)?;
                let mut response = replica.raft.pre_vote(request.clone()).await.map_err(stopped)?;
                if request.leadership_transfer_from.is_some() {
                    response.vote_granted = self.leader_streams.grants(&replica, &request, &response);
                } else {
                    mutant!(crate::mutants::grant_despite_lease(&request, &mut response));
                    replica.on_pre_vote(&request, &response);
                }
                if response.vote_granted {
                    audit.end(|| Step::PreVoteGranted(&request, &response));
                }
                Ok(response.encode())
            }
            Kind::WouldLead if !replica.may_lead() => Err(Failure::NoKeys.into()),
            Kind::WouldLead if replica.is_stepping_down() => Err(Failure::Unavailable.into()),
            Kind::WouldLead if replica.is_short_of_disk() => Err(Failure::DiskFull.into()),
            Kind::WouldLead => Ok(Bytes::new()),
            Kind::TransferLeader if replica.is_stepping_down() => Err(Failure::Unavailable.into()),
            Kind::TransferLeader => {
                let request = TransferLeaderRequest::<Types>::decode(payload)?;
                audit.end(|| Step::TransferRequested(*request.from_leader()));
                let transferred = replica.raft.handle_transfer_leader(request).await;
                Ok(encode_transfer_result(&transferred.map_err(|_| Failure::Unavailable)?))
            }
            Kind::Snapshot => {
                audit.end(|| Step::SnapshotReceived);
                replica.snapshot_receiver.receive(payload, &replica.state, &replica.raft).await
            }
            _ => Err(Failure::Refused.into()),
        }
    }
}

/// The replica that the frame addresses. One that awaits a rebuild no longer votes or acknowledges anything.
pub(super) fn replica_for(running: &RunningReplicas, frame: &Frame) -> Option<Arc<Replica>> {
    let is_usable = |replica: &Arc<Replica>| frame.replica == replica.id && !replica.state.health().is_corrupt();
    running.get(ShardId(frame.shard)).filter(is_usable)
}
