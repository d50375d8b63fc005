//! Tells the gateway's own refusals from a node's errors and from routine steps of the protocol, which have no mark.

use std::error::Error as _;
use std::sync::Arc;

use kindred_health::steps::GatewayRefusal;
use tonic::Status;

#[derive(Debug, thiserror::Error)]
#[error("{}", .reason.name())]
pub(crate) struct Refused {
    pub(super) reason: GatewayRefusal,
    /// The value that a setting does not allow. It is never a credential or an account.
    pub(super) value: String,
    /// Whether the client tries again by itself, so that only a lasting refusal is a loss.
    pub(super) is_retryable: bool,
}

impl Refused {
    pub(crate) fn new(reason: GatewayRefusal) -> Self {
        Self { reason, value: String::new(), is_retryable: false }
    }

    pub(crate) fn retryable(reason: GatewayRefusal) -> Self {
        Self { is_retryable: true, ..Self::new(reason) }
    }

    pub(crate) fn of_value(reason: GatewayRefusal, value: &str) -> Self {
        Self { value: value.to_owned(), ..Self::new(reason) }
    }

    /// Becomes the source of `error`, which is not sent to the client. It replaces an earlier mark.
    pub(crate) fn mark(self, error: impl Into<Status>) -> Status {
        let mut status = error.into();
        status.set_source(Arc::new(self));
        status
    }

    pub(crate) fn of(status: &Status) -> Option<&Self> {
        status.source()?.downcast_ref()
    }
}
