//! Sends the events to webhook endpoints.
//!
//! ```text
//!   EventReader ─► queue ─► throttle ─► endpoint
//!                    └─► checkpoint ─► metadata shard: the cursor, and the held events before it ◄─ operator
//! ```
//!
//! Every node runs a task for each endpoint, and the metadata shard's leader acts. Endpoints share no state or task.

mod checkpoint;
mod endpoint;
mod held;
mod operator;
mod queue;
mod sender;
mod state;
#[cfg(test)]
mod tests;
mod throttle;

pub use self::endpoint::{DeliveryFailure, FailureKind, WebhookEndpoint};
pub(super) use self::operator::StoredEndpoint;
pub use self::sender::WebhookSender;
