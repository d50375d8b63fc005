//! Shows a simulation the steps of consensus that leave nothing on a disk: acknowledgements, votes, reads and
//! tickets in memory.
//!
//! The auditor is thread-local, because a simulation runs the whole cluster on one thread. A real node has none.

use std::cell::{Cell, RefCell};
use std::sync::Arc;

use kindred_core::model::Ticket;
use openraft::async_runtime::WatchReceiver as _;
use openraft::raft::{VoteRequest, VoteResponse};
use tokio::time::Instant;

use crate::base::types::{LogId, Membership, StoredMembership, Types, Vote};
use crate::replica::Replica;

thread_local! {
    static AUDITOR: RefCell<Option<Box<dyn Auditor>>> = const { RefCell::new(None) };
    static SEQUENCE: Cell<u64> = const { Cell::new(0) };
}

/// Receives the steps of all nodes, in the order in which they end.
pub trait Auditor {
    fn on_step(&self, node: &str, replica: &Replica, start: &Start, step: &Step<'_>);
    /// A stream of appends from `leader` to `node` has opened or closed. `number` tells it from earlier ones.
    fn on_leader_stream(&self, node: &str, leader: &str, number: u64, is_open: bool);
}

/// What a replica has done.
#[non_exhaustive]
pub enum Step<'a> {
    Started,
    /// It accepted the sender of an append or a heartbeat as its leader.
    Acknowledged(Vote),
    SnapshotReceived,
    PreVoteGranted(&'a VoteRequest<Types>, &'a VoteResponse<Types>),
    VoteRequested(&'a VoteRequest<Types>),
    /// The leader with this vote asked to be replaced.
    TransferRequested(Vote),
    /// As a leader, it has answered from this ticket in its memory.
    TicketHeld(&'a Ticket),
    /// As a leader, it goes on with a transfer although some of its tickets are only in memory.
    HandoverAbandoned,
    /// It campaigns against the leader with this vote, without waiting for the lease.
    EarlyElection(Vote, &'a Membership),
    /// It may answer a linearizable read, from state that includes this entry.
    ReadConfirmed(Option<LogId>),
}

/// When a step began, and what its replica knew then.
#[non_exhaustive]
pub struct Start {
    /// Orders the steps of all nodes.
    pub sequence: u64,
    pub at: Instant,
    pub term: u64,
    pub committed: Option<LogId>,
    pub membership: Arc<StoredMembership>,
}

/// Replaces this thread's auditor.
pub fn install(auditor: impl Auditor + 'static) {
    AUDITOR.set(Some(Box::new(auditor)));
}

/// A step in progress.
pub(crate) struct Audit<'a>(&'a Replica, Option<Box<Start>>);

impl<'a> Audit<'a> {
    pub(crate) fn begin(replica: &'a Replica) -> Self {
        let start = AUDITOR.with_borrow(Option::is_some).then(|| {
            let metrics = replica.raft.metrics();
            let metrics = metrics.borrow_watched();
            Box::new(Start {
                sequence: SEQUENCE.replace(SEQUENCE.get() + 1),
                at: Instant::now(),
                term: metrics.current_term,
                committed: metrics.cluster_committed,
                membership: metrics.membership_config.clone(),
            })
        });
        Self(replica, start)
    }

    pub(crate) fn end<'s>(self, step: impl FnOnce() -> Step<'s>) {
        if let Self(replica, Some(start)) = self {
            with_auditor(|auditor| auditor.on_step(&replica.identity.name, replica, &start, &step()));
        }
    }
}

pub(crate) fn with_auditor(tell: impl FnOnce(&dyn Auditor)) {
    AUDITOR.with_borrow(|auditor| auditor.as_deref().map(tell));
}
