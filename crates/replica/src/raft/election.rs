//! Leader election timing. One ticker per node sends the heartbeats of all shards that it leads, so that they are
//! batched per peer, and enables the election timer of any follower that has lost contact with its leader.
//!
//! openraft runs the election itself, with pre-vote. The other parts are:
//! - timeouts and options: [`crate::raft::config`];
//! - which replicas may campaign: [`crate::Replica::update_candidacy`];
//! - vote requests: sent by [`crate::raft::network`], handled by [`crate::peer_service`];
//! - which of two simultaneous candidates continues: [`crate::raft::candidates`];
//! - an early election when the leader's process has ended: [`crate::host::failover`];
//! - leadership transfer: [`crate::Replica::step_down`] at shutdown, [`crate::cluster::membership`] for placement.
//!
//! openraft's per-replica timer fires five times per heartbeat and would dominate an idle node's CPU use. It is
//! therefore enabled only when an election may soon be due.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU32, Ordering};
use std::time::Duration;

use futures::FutureExt as _;
use tokio::task::unconstrained;
use tokio::time::{Instant, MissedTickBehavior, interval};

use crate::base::timings::Timings;
use crate::raft::pacing::Pacing;
use crate::raft::state_machine::Raft;

/// Decides when one replica needs openraft's election timer.
#[derive(Debug)]
pub struct ElectionTimer {
    /// Whether an append was accepted since the last tick.
    leader_seen: AtomicBool,
    /// Ticks left before the timer is enabled, unless a leader makes contact.
    ticks_left: AtomicU32,
    pacing: Arc<Pacing>,
}

impl ElectionTimer {
    pub(crate) fn new(pacing: Arc<Pacing>) -> Self {
        Self { leader_seen: AtomicBool::new(false), ticks_left: AtomicU32::new(0), pacing }
    }

    pub fn record_leader_contact(&self) {
        self.leader_seen.store(true, Ordering::Relaxed);
    }

    /// Sends a heartbeat on a leader. Enables openraft's timer on any other replica without recent leader contact.
    pub fn tick(&self, raft: &Raft, leads: bool, due_at: Instant, quiet_ticks: u32) {
        let is_quiescent = self.is_quiescent(quiet_ticks);
        raft.runtime_config().tick(!leads && !is_quiescent);
        if leads {
            self.pacing.on_tick(due_at);
            // Do not wait: a stuck or stopped replica must not delay the heartbeats of the others.
            let _ = unconstrained(raft.trigger().heartbeat()).now_or_never();
        }
    }

    /// Advances one tick. Returns true while the timer may stay off, which lasts `quiet_ticks` after leader contact.
    fn is_quiescent(&self, quiet_ticks: u32) -> bool {
        let left = if self.leader_seen.swap(false, Ordering::Relaxed) {
            quiet_ticks
        } else {
            self.ticks_left.load(Ordering::Relaxed)
        };
        self.ticks_left.store(left.saturating_sub(1), Ordering::Relaxed);
        left > 0
    }
}

/// Calls `tick_all` once per heartbeat interval. It must pass its arguments to every [`ElectionTimer::tick`].
pub async fn run(timings: Timings, tick_all: impl Fn(Instant, u32)) {
    let mut ticker = interval(Duration::from_millis(timings.heartbeat_ms.max(1)));
    ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
    loop {
        let due_at = ticker.tick().await;
        tick_all(due_at, quiet_ticks(timings));
    }
}

/// The number of ticks that safely fit in the minimum election timeout. Leader contact can precede the tick that
/// notices it by a full interval.
fn quiet_ticks(timings: Timings) -> u32 {
    let ticks = timings.election_min_ms / timings.heartbeat_ms.max(1);
    u32::try_from(ticks.saturating_sub(1)).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timer_starts_before_minimum_election_timeout() {
        let timings = Timings { heartbeat_ms: 75, election_min_ms: 250, election_max_ms: 500 };
        let quiet = quiet_ticks(timings);
        let timer = ElectionTimer::new(Arc::new(Pacing::new(timings)));
        assert!(!timer.is_quiescent(quiet), "a replica without leader contact may need to campaign immediately");
        timer.record_leader_contact();
        // Contact was up to 75 ms before the first tick, so the third tick is at most 225 ms after it.
        assert_eq!([(); 3].map(|()| timer.is_quiescent(quiet)), [true, true, false]);
        timer.record_leader_contact();
        assert!(timer.is_quiescent(quiet));
    }
}
