//! What the sender needs from a receiver of webhooks.

use std::time::Duration;

use kindred_wire::convert::events::is_fault_type;
use kindred_wire::pb::events::v1::Event;
use kindred_wire::shards::BoxFuture;

/// A receiver of webhooks.
pub trait WebhookEndpoint: Send + Sync + 'static {
    /// Names the endpoint in the stored progress, metrics and logs.
    fn name(&self) -> &str;

    /// Makes one attempt. The error tells an operator why it failed, and must not hold a secret.
    fn deliver(&self, event: Event) -> BoxFuture<'_, Result<(), String>>;

    /// Like [`Self::deliver`], for an endpoint that can tell the kinds of failure apart. The sender calls this one.
    fn attempt(&self, event: Event) -> BoxFuture<'_, Result<(), DeliveryFailure>> {
        let delivery = self.deliver(event);
        Box::pin(async { delivery.await.map_err(|error| DeliveryFailure::new(FailureKind::Unavailable, error)) })
    }

    /// Whether it takes the events of this type. Every endpoint gets gaps, and by default none gets faults.
    fn wants(&self, type_name: &str) -> bool {
        !is_fault_type(type_name)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct DeliveryFailure {
    pub kind: FailureKind,
    /// It is logged, so it must not hold a secret.
    pub error: String,
    /// The beginning of the response. Only an operator who lists the refused events sees it.
    pub answer: String,
    /// The wait that the endpoint has asked for: for this event after a refusal, and otherwise for all events.
    pub retry_after: Option<Duration>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum FailureKind {
    /// The endpoint has answered that it cannot process this event.
    Refused,
    /// It has answered with an error that it may have for every event.
    Error,
    /// It is unreachable, silent or overloaded.
    Unavailable,
    /// It has answered that it wants no more.
    Gone,
}

impl DeliveryFailure {
    pub fn new(kind: FailureKind, error: impl Into<String>) -> Self {
        Self { kind, error: error.into(), answer: String::new(), retry_after: None }
    }
}
