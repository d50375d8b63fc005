//! The `kindred.session.v1.Nonces` service. It answers from the nearest replica.

use std::sync::Arc;

use kindred_core::id::{ShardId, Slot};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use crate::request::reply::invalid;
use crate::routing::{ShardRouter, query_nearest};
use crate::subsystems::Subsystems;

pub(crate) struct NoncesService {
    router: Arc<ShardRouter>,
}

#[tonic::async_trait]
impl pb::nonces_server::Nonces for NoncesService {
    async fn get_nonce(&self, request: Request<pb::GetNonceRequest>) -> Result<Response<pb::GetNonceReply>, Status> {
        let read = match self.shard_of_subject(request.get_ref())? {
            // An old nonce only expires sooner, so a busy leader's overstated age need not cost the caller a retry.
            Some(shard) if !self.router.shards().has_replica(shard) && self.router.shards().leader(shard).is_some() => {
                Box::pin(query_nearest(self.router.shards(), shard, Query::Nonce(shard, Vec::new()))).await
            }
            Some(shard) => self.router.query_recent(shard, Query::Nonce(shard, Vec::new())).await,
            None => None,
        };
        let nonce = match read.map(|read| read.answer) {
            Some(Answer::Nonce { next, .. }) => next,
            _ => Vec::new(),
        };
        Ok(Response::new(pb::GetNonceReply { nonce: nonce.into() }))
    }
}

impl NoncesService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone() }
    }

    /// Uses neither the directory shard nor the cache of home regions: a nonce's time identifies its shard, and would
    /// tell a stranger that the account exists, and where.
    fn shard_of_subject(&self, request: &pb::GetNonceRequest) -> Result<Option<ShardId>, Failure> {
        let (map, here) = (self.router.shards().map(), self.router.shards().region());
        Ok(match request.subject.as_ref().ok_or_else(|| invalid("subject"))? {
            Subject::DeviceKey(key) => map.slot(here, Slot::of(convert::device_key(key, "device_key")?.as_bytes())),
            Subject::Ticket(ticket) => map.ticket(&convert::ticket_id(ticket, "ticket")?),
            Subject::Account(account) => {
                let home = map.region(&request.home_region).unwrap_or(here);
                map.account(home, &convert::account_id(account, "account")?)
            }
        })
    }
}
