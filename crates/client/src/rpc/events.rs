//! The cluster's events and webhook endpoints. These calls are for operators.

use kindred_wire::pb::events::v1 as pb;
use kindred_wire::pb::events::v1::events_client::EventsClient;
use kindred_wire::resend::resend_if_unsent;
use tonic::{Status, Streaming};

use crate::transport::stream_failures::StreamFailures;
use crate::{Client, Error};

/// A stream of all accounts' events, which resumes on another node after a failure.
pub struct EventWatch {
    client: Client,
    request: pb::WatchEventsRequest,
    stream: Option<Streaming<pb::WatchEventsReply>>,
    node: usize,
    failures: StreamFailures,
}

impl Client {
    /// Watches the events of all accounts, from the cursor or the time in `request`, or else from the first call
    /// of [`EventWatch::next`].
    pub fn watch_events(&self, request: pb::WatchEventsRequest) -> EventWatch {
        EventWatch { client: self.clone(), request, stream: None, node: 0, failures: StreamFailures::default() }
    }

    /// Returns the progress of each webhook endpoint, ordered by name.
    pub async fn list_webhooks(&self) -> Result<Vec<pb::WebhookStatus>, Error> {
        let call = async |c, r| EventsClient::new(c).list_webhooks(r).await;
        Ok(self.call(pb::ListWebhooksRequest {}, call).await?.webhooks)
    }

    /// Returns the events that were set aside because an endpoint keeps refusing them, oldest first.
    pub async fn refused_events(&self, name: &str) -> Result<Vec<pb::RefusedEvent>, Error> {
        let mut events = Vec::new();
        let mut after = 0;
        loop {
            let message = pb::ListRefusedEventsRequest { name: name.to_owned(), after };
            let page = self.call(message, async |c, r| EventsClient::new(c).list_refused_events(r).await).await?;
            events.extend(page.events);
            if page.next == 0 {
                return Ok(events);
            }
            after = page.next;
        }
    }

    /// Retries or drops refused events, and returns their number.
    pub async fn resolve_refused_events(&self, request: pb::ResolveRefusedEventsRequest) -> Result<u64, Error> {
        Ok(self.call(request, async |c, r| EventsClient::new(c).resolve_refused_events(r).await).await?.count)
    }

    /// Sends an endpoint the retained events from this Unix time on. Undelivered events before it are skipped.
    pub async fn replay_webhook(&self, name: &str, since_wall_ms: u64) -> Result<(), Error> {
        let message = pb::ReplayWebhookRequest { name: name.to_owned(), since_wall_ms };
        self.call(message, async |c, r| EventsClient::new(c).replay_webhook(r).await).await.map(drop)
    }
}

impl EventWatch {
    /// Returns the next events and the cursor after them. A reply arrives about once a second, even without events.
    /// Cancel-safe.
    pub async fn next(&mut self) -> Result<pb::WatchEventsReply, Error> {
        loop {
            let step = tokio::time::timeout(self.client.retry_policy.attempt, self.read()).await;
            let status = match step.unwrap_or_else(|_| Err(Status::deadline_exceeded("the event stream is silent"))) {
                Ok(reply) => {
                    self.failures.record_message();
                    self.request.cursor.clone_from(&reply.cursor);
                    return Ok(reply);
                }
                Err(status) => status,
            };
            self.stream = None;
            self.client.resume(self.node, &mut self.failures, status).await?;
        }
    }

    async fn read(&mut self) -> Result<pb::WatchEventsReply, Status> {
        let stream = match &mut self.stream {
            Some(stream) => stream,
            None => {
                let (node, channel) = self.client.channel();
                self.node = node;
                let request = &self.request;
                let open = || async { EventsClient::new(channel.clone()).watch_events(request.clone()).await };
                self.stream.insert(resend_if_unsent(open).await?.into_inner())
            }
        };
        stream.message().await?.ok_or_else(|| Status::unavailable("the event stream ended"))
    }
}
