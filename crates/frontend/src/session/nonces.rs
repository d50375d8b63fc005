//! The `kindred.session.v1.Nonces` service. It answers from the nearest replica.

use std::ops::Range;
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
        let (shard, slots) = self.shard_of_subject(request.get_ref())?.unzip();
        let read = match shard {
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
        let slots = slots.filter(|_| !nonce.is_empty()).unwrap_or_default();
        let first_slot = slots.start.into();
        let slot_count = (slots.end - slots.start).into();
        let cluster = self.router.shards().cluster().map(|id| convert::raw(id.as_bytes())).unwrap_or_default();
        Ok(Response::new(pb::GetNonceReply { nonce: nonce.into(), first_slot, slot_count, cluster }))
    }
}

impl NoncesService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { router: shared.router.clone() }
    }

    /// Returns the shard, and the range of its slots that holds the subject's.
    ///
    /// Uses neither the directory shard nor the cache of home regions: a nonce's time identifies its shard, and would
    /// tell a stranger that the account exists, and where.
    fn shard_of_subject(&self, request: &pb::GetNonceRequest) -> Result<Option<(ShardId, Range<u16>)>, Failure> {
        let map = self.router.shards().map();
        let here = self.router.shards().region();
        let named = map.region(&request.home_region);
        let (region, slot) = match request.subject.as_ref().ok_or_else(|| invalid("subject"))? {
            Subject::DeviceKey(key) => (here, Slot::of(convert::device_key(key, "device_key")?.as_bytes())),
            Subject::Ticket(ticket) => convert::ticket_id(ticket, "ticket").map(|id| (id.region(), id.slot()))?,
            Subject::Account(account) => (named.unwrap_or(here), convert::account_id(account, "account")?.slot()),
        };
        // Invented names of regions would fill a gateway's cache.
        let is_reusable = named.is_some() || request.home_region.is_empty();
        let mut shards = map.regions.get(usize::from(region.0)).into_iter().flat_map(|region| &region.shards);
        Ok(shards.find(|(_, slots)| slots.contains(slot)).map(|(shard, slots)| {
            let range = slots.ranges().into_iter().find(|range| range.contains(&slot.0) && is_reusable);
            (*shard, range.unwrap_or_default())
        }))
    }
}
