//! Events for backends: the stream, their JSON form, and webhooks.

pub(crate) mod json;
mod response;
pub(crate) mod webhook;

use std::sync::Arc;

use futures::StreamExt as _;
use futures::stream::BoxStream;
use kindred_wire::pb::events::v1 as events;
use kindred_wire::pb::events::v1::events_client::EventsClient;
use kindred_wire::reason::Reason;
use kindred_wire::status::{FIELD, Failure, SCOPE, WHY};
use tokio::sync::Semaphore;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::cluster::{Actor, Cluster, failure, reply};
use crate::keys::Backend;
use crate::limits::{EVENT_STREAMS_MAX, STREAM_DURATION};
use crate::pb;

pub(crate) struct EventStreams {
    cluster: Cluster,
    permits: Arc<Semaphore>,
}

impl EventStreams {
    pub(crate) fn new(cluster: Cluster) -> Self {
        Self { cluster, permits: Arc::new(Semaphore::new(EVENT_STREAMS_MAX)) }
    }

    /// Starts a stream. It ends after [`STREAM_DURATION`], so that a key which has been removed stops working.
    pub(crate) async fn watch(
        &self,
        backend: &Backend,
        pb::WatchEventsRequest { cursor, since_ms }: pb::WatchEventsRequest,
        closing: CancellationToken,
    ) -> Result<BoxStream<'static, Result<pb::WatchEventsReply, Failure>>, Failure> {
        let permit = self.permits.clone().try_acquire_owned().map_err(|_| {
            let why = format!("this node already serves {EVENT_STREAMS_MAX} event streams; close one, or try later");
            Failure::new(Reason::Overloaded).with(SCOPE, "backend").with(WHY, why)
        })?;
        let request = events::WatchEventsRequest { cursor: cursor.unwrap_or_default(), since_wall_ms: since_ms };
        let request = Actor::reading(backend).request(request);
        let replies = reply(EventsClient::new(self.cluster.channel()).watch_events(request).await);
        let replies =
            replies.map_err(|it| if it.is_invalid("since_wall_ms") { it.with(FIELD, "since_ms") } else { it })?;
        let deadline = Instant::now() + STREAM_DURATION;
        let end = async move {
            let _permit = permit;
            let _ = timeout_at(deadline, closing.cancelled()).await;
        };
        let replies = replies.take_until(end).map(|received| match received {
            Ok(events::WatchEventsReply { events, cursor }) => Ok(pb::WatchEventsReply { events, cursor }),
            Err(status) => Err(failure(&status)),
        });
        Ok(replies.boxed())
    }
}
