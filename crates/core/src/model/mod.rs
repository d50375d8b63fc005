//! Stored entities: accounts, sessions, tombstones and tickets.

mod account;
mod migration;
mod rejection;
mod session;
mod shared_session;
mod terms;
mod ticket;
mod ticket_replies;

pub use account::*;
pub use migration::*;
pub use rejection::*;
pub use session::*;
pub use shared_session::SharedSession;
pub use terms::*;
pub use ticket::*;
pub use ticket_replies::*;
