//! The `kindred.session.v1.Nonces` service, and the check of a recent nonce. Both use the nearest replica.

use kindred_core::crypto::nonce::issued_at_ms;
use kindred_core::id::{ShardId, Slot};
use kindred_core::limits::{NONCE_TTL_MS, OPEN_NONCE_TTL_MS};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::get_nonce_request::Subject;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use crate::context::nearby::query_nearest;
use crate::context::{ServiceContext, invalid};

/// The age up to which a replica's own clock may declare a nonce fresh. The rest of the nonce's lifetime is far more
/// than a replica with a live leader can lag.
const RECENT_MS: u64 = OPEN_NONCE_TTL_MS;

const _: () = assert!(4 * RECENT_MS < NONCE_TTL_MS);

#[tonic::async_trait]
impl pb::nonces_server::Nonces for ServiceContext {
    async fn get_nonce(&self, request: Request<pb::GetNonceRequest>) -> Result<Response<pb::GetNonceReply>, Status> {
        let read = match self.shard_of_subject(request.get_ref())? {
            // An old nonce only expires sooner, so a busy leader's overstated age need not cost the caller a retry.
            Some(shard) if !self.shards().has_replica(shard) && self.shards().leader(shard).is_some() => {
                Box::pin(query_nearest(self.shards(), shard, Query::Nonce(shard, Vec::new()))).await
            }
            Some(shard) => self.query_recent(shard, Query::Nonce(shard, Vec::new())).await,
            None => None,
        };
        let nonce = match read.map(|read| read.answer) {
            Some(Answer::Nonce { next, .. }) => next,
            _ => Vec::new(),
        };
        Ok(Response::new(pb::GetNonceReply { nonce: nonce.into() }))
    }
}

impl ServiceContext {
    /// Uses neither the directory shard nor the cache of home regions: a nonce's time identifies its shard, and would
    /// tell a stranger that the account exists, and where.
    fn shard_of_subject(&self, request: &pb::GetNonceRequest) -> Result<Option<ShardId>, Failure> {
        let (map, here) = (self.shards().map(), self.shards().region());
        Ok(match request.subject.as_ref().ok_or_else(|| invalid("subject"))? {
            Subject::DeviceKey(key) => map.slot(here, Slot::of(convert::device_key(key, "device_key")?.as_bytes())),
            Subject::Ticket(ticket) => map.ticket(&convert::ticket_id(ticket, "ticket")?),
            Subject::Account(account) => {
                let home = map.region(&request.home_region).unwrap_or(here);
                map.account(home, &convert::account_id(account, "account")?)
            }
        })
    }

    /// Returns the next nonce if the nearest replica shows that `nonce` is valid and recent. `None` decides nothing.
    pub(crate) async fn accept_recent_nonce(&self, shard: ShardId, nonce: &[u8]) -> Option<Vec<u8>> {
        let read = self.query_recent(shard, Query::Nonce(shard, nonce.to_vec())).await?;
        let is_recent = read.shard_time_ms.saturating_sub(issued_at_ms(nonce)?) <= RECENT_MS;
        match read.answer {
            Answer::Nonce { is_fresh: true, next } if is_recent && !next.is_empty() => Some(next),
            _ => None,
        }
    }
}
