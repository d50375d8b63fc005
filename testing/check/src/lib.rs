//! Black-box checkers for Kindred: they verify that a recorded history of requests and replies satisfies the invariants
//! in `docs/design/invariants.md`.
//!
//! ```text
//!   clients ──calls and replies──► Recorder ──JSON lines──► read ──► Timeline ──► checkers ──► Report
//! ```
//!
//! ```text
//!   replica disks ──all Raft logs──► raft::check ──► violations
//! ```
//!
//! This crate owns the [`history`] format and one checker per property. It must not know how Kindred works: it depends
//! on no other workspace crate, so that it cannot share a bug with the system it checks. Ids are plain strings.
//!
//! A write without a reply is *unknown*, never absent: it may take effect at any time after its call, or never. The
//! crate reads no clock; the recorder takes one as an argument.
//!
//! Start with [`history`], then [`timeline`] and [`checkers`]. [`health`], [`raft`] and [`mod@search`] stand alone.

pub mod checkers;
mod counts;
pub mod health;
pub mod history;
pub mod raft;
pub mod report;
pub mod search;
#[cfg(test)]
mod tests;
pub mod timeline;
mod violation;

pub use counts::{CaseCounts, CheckerCounts};
pub use history::handoff::{HandoffLimits, HandoffState, HandoffStatus, Party};
pub use history::linking::{IncidentStatus, LinkingState, RolloutAction, RolloutState, RolloutStatus};
pub use history::note::{Note, RecoveredAccount, StoredTicket, TicketState};
pub use history::operation::{Level, Operation};
pub use history::reader::{read, read_file};
pub use history::recorder::{PendingCall, Recorder};
pub use history::{
    Answer, Body, Event, Outcome, Refusal, STORM_CLIENT_PREFIX, SetMember, Throttle, Tombstone, Verdict, WatchEvent,
};
pub use report::{Report, check_history, check_history_file};
pub use violation::Violation;

/// A history that cannot be read, written or indexed. Broken invariants are [`Violation`]s instead.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot access history {path}: {source}")]
    Io { path: String, source: std::io::Error },
    #[error("invalid event on history line {line}: {source}")]
    Line {
        /// The line number, starting at 1.
        line: usize,
        source: serde_json::Error,
    },
    /// An event is inconsistent with the events before it.
    #[error("event {position} (id {id}): {what}")]
    Order {
        /// The event's index in the history, starting at 0.
        position: usize,
        id: u64,
        what: &'static str,
    },
    #[error("history exceeds the limit of {max} events")]
    TooLong { max: usize },
}
