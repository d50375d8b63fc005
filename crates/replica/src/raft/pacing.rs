//! Which followers of a shard a leader serves at once, and when it serves the others.
//!
//! A frame costs far more than its contents, and a commit needs only a quorum. A follower that acknowledges an entry
//! after its commit therefore becomes a *standby*. Its appends wait for the next *slot*, and reads do not ask it.
//! Slots divide the node's heartbeat interval, so all shards share their messages and the standby's syncs.
//!
//! A standby that acknowledges an entry before its commit is served at once again. So every commit leaves a quorum that
//! is not on standby, whatever the membership, and a follower that fails delays one entry by at most one slot.
//!
//! None of this affects safety, because Raft tolerates frames that are late or lost.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

use crate::base::timings::Timings;

const SLOTS_PER_HEARTBEAT: u32 = 3;
/// Bounds how late a follower, and so a watch or a revocation feed on its node, learns of a commit.
const SLOT_MAX: Duration = Duration::from_millis(25);
/// A read waits for this fraction of the heartbeat interval before it asks the standbys too.
const READ_WAITS_PER_HEARTBEAT: u32 = 10;

/// Shared by a replica's append streams, heartbeats and ReadIndex rounds.
#[derive(Debug)]
pub(crate) struct Pacing {
    heartbeat: Duration,
    state: Mutex<State>,
}

#[derive(Debug)]
struct State {
    /// When the node's latest heartbeats were due.
    tick_at: Instant,
    standbys: BTreeSet<u64>,
    /// The followers that have been sent a heartbeat since then.
    sent_heartbeat: BTreeSet<u64>,
    /// Whether a quorum confirmed the latest ReadIndex round within [`Pacing::read_wait`].
    is_quorum_prompt: bool,
}

/// What a heartbeat that openraft has created for one follower is needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heartbeat {
    /// The first since the node's tick. It keeps the follower from campaigning.
    Periodic,
    ForRead,
    /// It belongs to a read that the other followers are expected to confirm.
    Unneeded,
}

impl Pacing {
    pub(crate) fn new(timings: Timings) -> Self {
        let state = State {
            tick_at: Instant::now(),
            standbys: BTreeSet::new(),
            sent_heartbeat: BTreeSet::new(),
            is_quorum_prompt: false,
        };
        Self { heartbeat: Duration::from_millis(timings.heartbeat_ms.max(1)), state: Mutex::new(state) }
    }

    /// Call this before triggering the periodic heartbeats that were due `at`.
    pub(super) fn on_tick(&self, at: Instant) {
        let mut state = self.state.lock();
        state.tick_at = at;
        state.sent_heartbeat.clear();
    }

    /// The first slot after `now`.
    pub(super) fn next_slot(&self, now: Instant) -> Instant {
        let slot = (self.heartbeat / SLOTS_PER_HEARTBEAT).min(SLOT_MAX);
        let passed = now.saturating_duration_since(self.state.lock().tick_at).as_nanos() % slot.as_nanos();
        now + slot.saturating_sub(Duration::from_nanos(u64::try_from(passed).unwrap_or(0)))
    }

    pub(super) fn is_standby(&self, follower: u64) -> bool {
        self.state.lock().standbys.contains(&follower)
    }

    pub(super) fn set_standby(&self, follower: u64, is_standby: bool) {
        let mut state = self.state.lock();
        if is_standby {
            state.standbys.insert(follower);
        } else {
            state.standbys.remove(&follower);
        }
    }

    /// Classifies the next heartbeat to `follower`, which the caller must send unless it is unneeded.
    pub(super) fn next_heartbeat(&self, follower: u64) -> Heartbeat {
        let mut state = self.state.lock();
        if state.sent_heartbeat.insert(follower) {
            Heartbeat::Periodic
        } else if state.is_quorum_prompt && state.standbys.contains(&follower) {
            Heartbeat::Unneeded
        } else {
            Heartbeat::ForRead
        }
    }

    pub(super) fn read_wait(&self) -> Duration {
        self.heartbeat / READ_WAITS_PER_HEARTBEAT
    }

    /// Records whether a ReadIndex round ended within [`Self::read_wait`]. Returns true if it did not and may have
    /// skipped a standby, in which case the caller must trigger heartbeats. While rounds stay slow, as they do between
    /// distant regions, each asks all followers from its start.
    pub(super) fn on_read_round(&self, is_prompt: bool) -> bool {
        let mut state = self.state.lock();
        let has_slowed = std::mem::replace(&mut state.is_quorum_prompt, is_prompt) && !is_prompt;
        if has_slowed {
            // The follower that was preferred may be down, and the next entry decides again.
            state.standbys.clear();
        }
        has_slowed
    }
}

#[cfg(test)]
mod tests {
    use super::Heartbeat::{ForRead, Periodic, Unneeded};
    use super::*;

    fn pacing(heartbeat_ms: u64) -> Pacing {
        Pacing::new(Timings { heartbeat_ms, election_min_ms: 4 * heartbeat_ms, election_max_ms: 8 * heartbeat_ms })
    }

    #[test]
    fn slots_are_aligned_with_the_heartbeats() {
        for (heartbeat_ms, now_ms, slot_ms) in [(75, 0, 25), (75, 24, 25), (75, 51, 75), (30, 11, 20), (900, 30, 50)] {
            let pacing = pacing(heartbeat_ms);
            let tick_at = Instant::now();
            pacing.on_tick(tick_at);
            let slot = pacing.next_slot(tick_at + Duration::from_millis(now_ms));
            assert_eq!(slot - tick_at, Duration::from_millis(slot_ms));
        }
    }

    #[test]
    fn standby_gets_every_periodic_heartbeat_and_those_of_slow_reads() {
        let pacing = pacing(75);
        let heartbeats = || [1, 2].map(|follower| pacing.next_heartbeat(follower));
        pacing.set_standby(2, true);
        assert_eq!([heartbeats(), heartbeats()], [[Periodic; 2], [ForRead; 2]]);
        assert!(!pacing.on_read_round(true));
        assert_eq!(heartbeats(), [ForRead, Unneeded]);
        pacing.on_tick(Instant::now());
        assert_eq!([heartbeats(), heartbeats()], [[Periodic; 2], [ForRead, Unneeded]]);

        assert!(pacing.on_read_round(false));
        assert!(!pacing.is_standby(2));
        pacing.set_standby(2, true);
        assert_eq!(heartbeats(), [ForRead; 2]);
        assert!(!pacing.on_read_round(false), "this round has asked all followers");
    }
}
