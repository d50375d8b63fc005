//! The `kindred.edge.v1.Revocations` service, for gateways that verify tokens themselves.

mod await_acks;
pub(crate) mod feed;
mod feed_reads;

use std::sync::Arc;

use kindred_core::id::ShardId;
use kindred_wire::caller::Caller;
use kindred_wire::pb::edge::v1 as pb;
use kindred_wire::pb::edge::v1::watch_request::Message;
use kindred_wire::pb::session::v1::{Position, ShardPosition};
use kindred_wire::routing::subscribers::LogPosition;
use tonic::{Request, Response, Status, Streaming};

use self::await_acks::AckCounter;
use self::feed::{Feed, FeedState, FeedStream};
use crate::disaster_recovery::Repairs;
use crate::request::reply::invalid;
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

fn decode_position(requested: &ShardPosition) -> Option<(ShardId, LogPosition)> {
    let Position { incarnation, log_index, .. } = requested.position?;
    Some((ShardId(requested.shard), LogPosition { incarnation, log_index }))
}
