//! The `kindred.events.v1.Events` service, and the delivery of webhooks.
//!
//! ```text
//!   each shard's event log ─► EventReader, with a Cursor ─┬─► WatchEvents
//!                                                         └─► webhooks
//! ```

mod cursor;
mod reader;
pub(crate) mod webhooks;

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kindred_core::account::event_log::WebhookProgress;
use kindred_core::env::Env;
use kindred_wire::pb::events::v1 as pb;
use kindred_wire::shards::Consistency;
use kindred_wire::status::Failure;
use tonic::{Request, Response, Status};

use self::cursor::Cursor;
use self::reader::EventReader;
use self::webhooks::StoredEndpoint;
use crate::request::reply::invalid;
use crate::routing::ShardRouter;
use crate::routing::metadata::Metadata;
use crate::subsystems::Subsystems;

/// How far a requested start may be ahead of this node's clock.
const CLOCK_SKEW_MS: u64 = 60_000;

pub(crate) struct EventsService {
    env: Env,
    router: Arc<ShardRouter>,
    metadata: Arc<Metadata>,
}

#[tonic::async_trait]
impl pb::events_server::Events for EventsService {
    type WatchEventsStream = BoxStream<'static, Result<pb::WatchEventsReply, Status>>;

    async fn watch_events(
        &self,
        request: Request<pb::WatchEventsRequest>,
    ) -> Result<Response<Self::WatchEventsStream>, Status> {
        let pb::WatchEventsRequest { cursor, since_wall_ms } = request.into_inner();
        let cursor = match cursor.as_str() {
            "" => self.cursor_at(since_wall_ms.unwrap_or_else(|| self.env.clock.wall_ms()))?,
            text => Cursor::parse(text, self.router.shards())?,
        };
        let reader = EventReader::new(&self.env, &self.router, cursor);
        let replies = futures::stream::unfold(reader, |mut reader| async move {
            let events = reader.next().await;
            Some((Ok(pb::WatchEventsReply { events, cursor: reader.cursor().to_text() }), reader))
        });
        Ok(Response::new(replies.boxed()))
    }

    async fn list_webhooks(
        &self,
        _: Request<pb::ListWebhooksRequest>,
    ) -> Result<Response<pb::ListWebhooksReply>, Status> {
        let all = self.metadata.webhooks(Consistency::Linearizable).await?;
        let age_ms = |wall_ms| if wall_ms == 0 { 0 } else { self.env.clock.wall_ms().saturating_sub(wall_ms) };
        let status = |(name, progress): (String, WebhookProgress)| pb::WebhookStatus {
            name,
            age_ms: age_ms(progress.saved_wall_ms),
            lag_ms: age_ms(progress.oldest_wall_ms),
            error: progress.error,
            refused: progress.held.set_aside,
            disabled: progress.held.is_disabled,
        };
        Ok(Response::new(pb::ListWebhooksReply { webhooks: all.into_iter().map(status).collect() }))
    }

    async fn replay_webhook(
        &self,
        request: Request<pb::ReplayWebhookRequest>,
    ) -> Result<Response<pb::ReplayWebhookReply>, Status> {
        let pb::ReplayWebhookRequest { name, since_wall_ms } = request.into_inner();
        self.endpoint(&name).replay(&self.cursor_at(since_wall_ms)?, since_wall_ms).await?;
        Ok(Response::new(pb::ReplayWebhookReply {}))
    }

    async fn list_refused_events(
        &self,
        request: Request<pb::ListRefusedEventsRequest>,
    ) -> Result<Response<pb::ListRefusedEventsReply>, Status> {
        let pb::ListRefusedEventsRequest { name, after } = request.into_inner();
        Ok(Response::new(self.endpoint(&name).refused(after).await?))
    }

    async fn resolve_refused_events(
        &self,
        request: Request<pb::ResolveRefusedEventsRequest>,
    ) -> Result<Response<pb::ResolveRefusedEventsReply>, Status> {
        let request = request.into_inner();
        let count = self.endpoint(&request.name).resolve(&request).await?;
        Ok(Response::new(pb::ResolveRefusedEventsReply { count }))
    }
}

impl EventsService {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self { env: shared.env.clone(), router: shared.router.clone(), metadata: shared.metadata.clone() }
    }

    fn cursor_at(&self, since_wall_ms: u64) -> Result<Cursor, Failure> {
        let now_ms = self.env.clock.wall_ms();
        if since_wall_ms > now_ms + CLOCK_SKEW_MS {
            return Err(invalid("since_wall_ms"));
        }
        Ok(Cursor::at(since_wall_ms.min(now_ms), self.router.shards()))
    }

    fn endpoint<'a>(&'a self, name: &'a str) -> StoredEndpoint<'a> {
        StoredEndpoint { metadata: &self.metadata, name }
    }
}
