//! Checkers for the attribution of handoff stalls (I28). The reference model covers the stored handoffs.

pub mod false_blame;
pub mod missed_stall;
pub mod outages;

use std::collections::BTreeMap;

use crate::history::{HandoffLimits, HandoffStatus, Operation, Party};
use crate::timeline::{Op, Timeline};

/// Bound on how long a pause or a partition can hold back a request or a reply.
const DELAY_MAX_US: u64 = 30_000_000;

/// The calls that concern one handoff.
struct Handoff<'t> {
    /// The requests to begin it that were not refused, with their limits.
    begins: Vec<(&'t Op<'t>, HandoffLimits)>,
    /// Every status that a reply showed, in call order.
    statuses: Vec<(&'t Op<'t>, &'t HandoffStatus)>,
}

/// The handoffs of a history, by companion.
fn handoffs<'t>(timeline: &'t Timeline<'t>) -> BTreeMap<&'t str, Handoff<'t>> {
    let mut all: BTreeMap<&str, Handoff<'_>> = BTreeMap::new();
    let empty = || Handoff { begins: Vec::new(), statuses: Vec::new() };
    for op in &timeline.operations {
        if let Operation::BeginHandoff { companion, limits, .. } = op.op
            && !op.is_refused()
        {
            all.entry(companion).or_insert_with(empty).begins.push((op, *limits));
        }
        for status in op.answer().into_iter().flat_map(|answer| &answer.handoffs) {
            all.entry(&status.companion).or_insert_with(empty).statuses.push((op, status));
        }
    }
    all
}

/// The caller, if the operation counts as its heartbeat.
fn heartbeat_of<'t>(op: &Op<'t>) -> Option<&'t str> {
    match op.op {
        Operation::HandoffHeartbeat { session, .. }
        | Operation::AckChunks { session, .. }
        | Operation::ResumeHandoffs { session, .. } => Some(session),
        _ => None,
    }
}

/// The session of a side; `None` for the server.
fn session_of(status: &HandoffStatus, party: Party) -> Option<&str> {
    match party {
        Party::Source => Some(&status.source),
        Party::Companion => Some(&status.companion),
        Party::Server => None,
    }
}

#[cfg(test)]
mod testing {
    use crate::checkers::testing::HistoryBuilder;
    use crate::history::{Answer, HandoffLimits, HandoffState, HandoffStatus, Operation, Party};

    pub(super) const SECOND_US: u64 = 1_000_000;

    /// Calls about the handoff from `s1` to `s2`, which has the default limits. Shard time is the history's time.
    impl HistoryBuilder {
        pub(super) fn with_handoff() -> Self {
            let mut history = Self::base();
            let limits = HandoffLimits::default();
            let begin =
                Operation::BeginHandoff { account: "a".into(), session: "s1".into(), companion: "s2".into(), limits };
            history.show_handoff(begin, None);
            history
        }

        /// Sends a heartbeat of each session every 10 s.
        pub(super) fn heartbeats(&mut self, sessions: &[&str], seconds: u64) {
            for _ in 0..seconds / 10 {
                for session in sessions {
                    let account = "a".into();
                    let session = (*session).into();
                    let companion = "s2".into();
                    self.show_handoff(Operation::HandoffHeartbeat { account, session, companion, attempt: 1 }, None);
                }
                self.advance(10 * SECOND_US);
            }
        }

        pub(super) fn watch_handoff(&mut self, stalled_by: Option<Party>) {
            self.show_handoff(Operation::WatchHandoff { account: "a".into(), companion: "s2".into() }, stalled_by);
        }

        fn show_handoff(&mut self, op: Operation, stalled_by: Option<Party>) {
            let now_ms = self.events.last().map_or(0, |event| event.at_us / 1_000);
            let status = HandoffStatus {
                companion: "s2".into(),
                source: "s1".into(),
                attempt: 1,
                state: HandoffState::Transferring,
                chunks: 4,
                stalled_by,
                expires_in_ms: HandoffLimits::default().total_ms - now_ms,
                ..HandoffStatus::default()
            };
            self.ok("device", op, Answer { handoffs: vec![status], ..Answer::default() });
        }
    }
}
