//! The `kindred.edge.v1.Revocations` service, for gateways that verify tokens themselves.

mod await_acks;
pub(crate) mod feed;
mod feed_reads;

use std::collections::BTreeSet;
use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_wire::caller::Caller;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::watch_request::Message;
use kindred_wire::pb::session::v1::{Position, ShardPosition};
use kindred_wire::routing::subscribers::LogPosition;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status, Streaming};

use self::await_acks::AckCounter;
use self::feed::{Feed, FeedState, FeedStream};
use crate::disaster_recovery::Repairs;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::subsystems::Subsystems;

pub(crate) struct RevocationsService {
    repairs: Repairs,
    acks: AckCounter,
    feed: Arc<Feed>,
}

impl RevocationsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { repairs: Repairs::new(shared), acks: AckCounter::new(shared), feed: Arc::new(Feed::new(shared)) }
    }
}

#[tonic::async_trait]
impl pb::revocations_server::Revocations for RevocationsService {
    type WatchStream = FeedStream;

    async fn watch(&self, request: Request<Streaming<pb::WatchRequest>>) -> Result<Response<FeedStream>, Status> {
        let mut messages = request.into_inner();
        let Some(pb::WatchRequest { message: Some(Message::Follow(follow)) }) = messages.message().await? else {
            return Err(invalid("follow").into());
        };
        Ok(Response::new(FeedState::new(self.feed.clone(), &follow, messages)?.into_stream()))
    }

    async fn r#await(&self, request: Request<pb::AwaitRequest>) -> Result<Response<pb::AwaitReply>, Status> {
        Ok(Response::new(self.acks.await_acks(request.into_inner()).await?))
    }

    async fn remind(&self, request: Request<pb::RemindRequest>) -> Result<Response<pb::RemindReply>, Status> {
        let gateway = request.extensions().get::<Caller>().map(|caller| caller.name.clone()).unwrap_or_default();
        Ok(Response::new(self.repairs.replay_revocations(&gateway, request.into_inner()).await?))
    }
}

/// Validates the requested shards. An empty list means all shards that hold sessions.
pub(crate) fn subscribed_shards(router: &ShardRouter, requested: &[u32]) -> Result<BTreeSet<ShardId>, Failure> {
    let map = router.shards().map();
    let all: BTreeSet<_> = map.shards().into_iter().filter(|(_, region)| region.is_some()).map(|(id, _)| id).collect();
    if requested.is_empty() {
        return Ok(all);
    }
    let requested: BTreeSet<_> = requested.iter().copied().map(ShardId).collect();
    if requested.is_subset(&all) {
        Ok(requested)
    } else {
        Err(invalid("shards").expecting(kindred_wire::expected::one_of(all)))
    }
}

fn decode_position(requested: &ShardPosition) -> Option<(ShardId, LogPosition)> {
    let Position { incarnation, log_index, .. } = requested.position?;
    Some((ShardId(requested.shard), LogPosition { incarnation, log_index }))
}
