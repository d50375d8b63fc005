//! Sends the events to webhook endpoints.
//!
//! ```text
//!   EventReader ─► queue ─► throttle ─► endpoint
//!                    └─► checkpoint ─► metadata shard: the cursor, and the held events before it ◄─ operator
//! ```
//!
//! `faults` adds the changes of fault records. They are in no log, so they are held first and queued afterwards.
//!
//! Every node runs a task for each endpoint, and the metadata shard's leader acts. Endpoints share no state or task.

mod checkpoint;
mod endpoint;
mod faults;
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
