//! Measures the round trip to a peer with pings, and warns if it is too long for the Raft timings.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::time::Instant;

use crate::base::timings::Timings;

/// The round trip is the shortest of this many pings, which leaves out scheduling delays.
const SAMPLES: usize = 4;

/// Round-trip measurements of one connection.
pub(super) struct RoundTrip {
    timings: Timings,
    /// When the ping that is being timed was sent.
    sent_at: Option<Instant>,
    /// Pings without a response. The peer answers them in order.
    unanswered: usize,
    samples: VecDeque<Duration>,
    is_too_long: bool,
}

impl RoundTrip {
    pub(super) fn new(timings: Timings) -> Self {
        Self { timings, sent_at: None, unanswered: 0, samples: VecDeque::new(), is_too_long: false }
    }

    /// Records a ping. It is timed unless an earlier one is still unanswered.
    pub(super) fn on_ping(&mut self) {
        if self.unanswered == 0 {
            self.sent_at = Some(Instant::now());
        }
        self.unanswered += 1;
    }

    pub(super) fn on_response(&mut self, peer: &str) {
        self.unanswered = self.unanswered.saturating_sub(1);
        let Some(sent_at) = self.sent_at.take() else { return };
        self.samples.push_front(sent_at.elapsed());
        self.samples.truncate(SAMPLES);
        let Some(shortest) = self.samples.iter().min().filter(|_| self.samples.len() == SAMPLES) else { return };
        metrics::histogram!(crate::metrics::PEER_ROUND_TRIP_SECONDS).record(shortest.as_secs_f64());
        // Warn somewhat below the limit, because jitter already breaks heartbeats there.
        let limit = self.timings.round_trip_max();
        let is_too_long = *shortest > limit * 4 / 5;
        let round_trip_ms = shortest.as_millis();
        let limit_ms = limit.as_millis();
        match (std::mem::replace(&mut self.is_too_long, is_too_long), is_too_long) {
            (false, true) => tracing::warn!(
                peer,
                round_trip_ms,
                limit_ms,
                "the round trip to a peer is near or above the limit of the Raft timings, so requests may fail; set \
                 raft.election_min_ms to at least twice the round trip and raft.election_max_ms to four times"
            ),
            (true, false) => tracing::info!(peer, round_trip_ms, "the round trip to a peer is short enough again"),
            _ => {}
        }
    }
}
