//! History handoff: the progress of a transfer from a sibling to a new session. See `docs/design/pairing.md`.
//!
//! ```text
//!   (no record) ─Begin─► Transferring ─┬─ last chunk acknowledged ─► Completed ─┐
//!        │                    ▲        ├─ Fail, or a session ends ─► Failed ────┤ removed after
//!        │                    │        ├─ deadline ────────────────► Expired ───┤ HANDOFF_KEPT_MS
//!        └─Skip─► Skipped     │        └─ Skip ────────────────────► Skipped ───┘
//!                             └─ Begin, as the next attempt
//! ```
//!
//! **Invariant:** a handoff command never changes the session set (I12). A stall is not stored: it is a function of the
//! record and shard time.

pub mod request_hash;
mod stall;

pub use stall::{Stall, stall_before_begin};

use crate::id::{AccountId, SessionId};
use crate::limits::{
    HANDOFF_CHUNKS_MAX, HANDOFF_FAILURE_BYTES_MAX, HANDOFF_FIRST_HEARTBEAT_MS, HANDOFF_KEPT_MS,
    HANDOFF_REFERENCE_BYTES_MAX, HANDOFF_REFERENCES_MAX, HANDOFF_STALL_MS, HANDOFF_TIMEOUT_MS_MAX,
    HANDOFF_TIMEOUT_MS_MIN, HANDOFF_TOTAL_MS,
};
use crate::mutant;

/// The latest attempt to send history to one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handoff {
    pub companion: SessionId,
    /// `None` if the companion skipped before any attempt and no session approved its link.
    pub source: Option<SessionId>,
    /// Starts at 1; 0 if the companion skipped before any attempt.
    pub attempt: u64,
    pub state: State,
    pub manifest: Manifest,
    /// With the defaults filled in.
    pub timeouts: Timeouts,
    /// At least `chunks_acked`, since a chunk that was stored has been sent.
    pub chunks_sent: u32,
    pub chunks_acked: u32,
    pub source_liveness: Liveness,
    pub companion_liveness: Liveness,
    /// Shard time of the last recorded report, or of Begin. Frontends pace their writes by it.
    pub reported_ms: u64,
    /// Shard time at which an open handoff expires, or an ended one is removed.
    pub due_ms: u64,
}

/// Whether a handoff attempt is still running, or how it ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum State {
    Transferring,
    Completed,
    Skipped,
    /// `failure` is the side's own explanation, or [`SESSION_ENDED`].
    Failed {
        by: Side,
        failure: String,
    },
    /// Keeps the stall, if there was one at the deadline.
    Expired(Option<Stall>),
}

/// The explanation of a handoff that failed because a side's session ended.
pub const SESSION_ENDED: &str = "the session ended";

/// A party to a handoff: the source sends the history, and the companion receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    Source,
    Companion,
}

/// When a side last responded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Liveness {
    /// Shard time from which its silence is counted.
    pub seen_ms: u64,
    /// Whether it has sent a heartbeat in this attempt.
    pub has_responded: bool,
}

/// What the source will send.
#[derive(Clone, Debug, PartialEq, Eq, Default)]
pub struct Manifest {
    /// The number of chunks that the companion must acknowledge.
    pub chunks: u32,
    /// The size of all chunks together, as the source declares it.
    pub total_bytes: u64,
    /// Opaque to Kindred. They tell the companion where to fetch the chunks.
    pub references: Vec<Vec<u8>>,
}

/// Time limits of an attempt. In a request, 0 selects the default.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub struct Timeouts {
    /// Time until a side that has sent no heartbeat counts as stalled. Default: [`HANDOFF_FIRST_HEARTBEAT_MS`].
    pub first_heartbeat_ms: u64,
    /// Time without a further heartbeat until a side counts as stalled. Default: [`HANDOFF_STALL_MS`].
    pub stall_ms: u64,
    /// Time until an unfinished attempt expires. Default: [`HANDOFF_TOTAL_MS`].
    pub total_ms: u64,
}

impl Timeouts {
    /// Replaces each 0 with that field's default.
    #[must_use]
    pub fn or_defaults(self) -> Self {
        let or = |value: u64, default: u64| if value == 0 { default } else { value };
        Self {
            first_heartbeat_ms: or(self.first_heartbeat_ms, HANDOFF_FIRST_HEARTBEAT_MS),
            stall_ms: or(self.stall_ms, HANDOFF_STALL_MS),
            total_ms: or(self.total_ms, HANDOFF_TOTAL_MS),
        }
    }
}

/// A command that a device signs, about the handoff to one session.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HandoffStep {
    /// The signer becomes the source. `timeouts` are as signed, without defaults.
    Begin {
        manifest: Manifest,
        timeouts: Timeouts,
    },
    Skip,
    Fail {
        attempt: u64,
        failure: String,
    },
}

impl HandoffStep {
    /// The name of the first field that is out of range.
    pub fn invalid_field(&self) -> Option<&'static str> {
        match self {
            Self::Begin { manifest: Manifest { chunks, references, .. }, timeouts } => {
                let Timeouts { first_heartbeat_ms, stall_ms, total_ms } = timeouts.or_defaults();
                let in_range = |ms| (HANDOFF_TIMEOUT_MS_MIN..=HANDOFF_TIMEOUT_MS_MAX).contains(&ms);
                let bytes: usize = references.iter().map(Vec::len).sum();
                let references_fit = references.len() <= HANDOFF_REFERENCES_MAX && bytes <= HANDOFF_REFERENCE_BYTES_MAX;
                let checks = [
                    ("manifest.chunks", (1..=HANDOFF_CHUNKS_MAX).contains(chunks)),
                    ("manifest.references", references_fit),
                    ("timeouts.first_heartbeat_ms", in_range(first_heartbeat_ms)),
                    ("timeouts.stall_ms", in_range(stall_ms)),
                    ("timeouts.total_ms", in_range(total_ms)),
                ];
                checks.into_iter().find(|(_, is_valid)| !is_valid).map(|(field, _)| field)
            }
            Self::Fail { failure, .. } => (failure.len() > HANDOFF_FAILURE_BYTES_MAX).then_some("failure"),
            Self::Skip => None,
        }
    }
}

/// Heartbeats and progress of one attempt, which a frontend has verified. Reports commute and may be repeated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub account: AccountId,
    pub companion: SessionId,
    pub attempt: u64,
    pub chunks_sent: u32,
    pub chunks_acked: u32,
    /// Shard time of the source's latest heartbeat, if it sent one. A time in the future counts as the present.
    pub source_seen_ms: Option<u64>,
    /// The same for the companion.
    pub companion_seen_ms: Option<u64>,
}

impl Report {
    /// A heartbeat without progress.
    pub fn heartbeat(account: &AccountId, handoff: &Handoff, side: Side, at_ms: u64) -> Self {
        Self {
            account: account.clone(),
            companion: handoff.companion,
            attempt: handoff.attempt,
            chunks_sent: 0,
            chunks_acked: 0,
            source_seen_ms: (side == Side::Source).then_some(at_ms),
            companion_seen_ms: (side == Side::Companion).then_some(at_ms),
        }
    }

    /// Adds another report on the same handoff. The later attempt wins.
    pub fn merge(&mut self, other: &Self) {
        if other.attempt > self.attempt {
            self.clone_from(other);
        } else if other.attempt == self.attempt {
            self.chunks_sent = self.chunks_sent.max(other.chunks_sent);
            self.chunks_acked = self.chunks_acked.max(other.chunks_acked);
            self.source_seen_ms = self.source_seen_ms.max(other.source_seen_ms);
            self.companion_seen_ms = self.companion_seen_ms.max(other.companion_seen_ms);
        }
    }
}

impl Handoff {
    /// A new attempt.
    pub fn begin(
        (source, companion): (Option<SessionId>, SessionId),
        attempt: u64,
        (manifest, timeouts): (Manifest, Timeouts),
        now_ms: u64,
    ) -> Self {
        let timeouts = timeouts.or_defaults();
        let liveness = Liveness { seen_ms: now_ms, has_responded: false };
        Self {
            companion,
            source,
            attempt,
            state: State::Transferring,
            manifest,
            timeouts,
            chunks_sent: 0,
            chunks_acked: 0,
            source_liveness: liveness,
            companion_liveness: liveness,
            reported_ms: now_ms,
            due_ms: now_ms + timeouts.total_ms,
        }
    }

    pub fn is_open(&self) -> bool {
        self.state == State::Transferring
    }

    /// Whether `attempt` is the current one and has not ended.
    pub fn accepts(&self, attempt: u64) -> bool {
        self.is_open() && self.attempt == attempt
    }

    pub fn side_of(&self, session: &SessionId) -> Option<Side> {
        if *session == self.companion {
            Some(Side::Companion)
        } else {
            (self.source == Some(*session)).then_some(Side::Source)
        }
    }

    /// Adds a report's heartbeats and progress, unless it is about another attempt or the handoff has ended.
    pub fn record(&mut self, report: &Report, now_ms: u64) {
        if report.companion != self.companion || !self.accepts(report.attempt) {
            return;
        }
        self.chunks_acked = self.chunks_acked.max(report.chunks_acked).min(self.manifest.chunks);
        mutant!(crate::mutants::late_report_lowers_progress(self, report));
        self.chunks_sent = self.chunks_sent.max(report.chunks_sent).min(self.manifest.chunks).max(self.chunks_acked);
        for (liveness, seen_ms) in [
            (&mut self.source_liveness, report.source_seen_ms),
            (&mut self.companion_liveness, report.companion_seen_ms),
        ] {
            mutant!(let seen_ms = crate::mutants::heartbeat_counts_for_both(report, seen_ms));
            if let Some(seen_ms) = seen_ms {
                *liveness = Liveness { seen_ms: liveness.seen_ms.max(seen_ms.min(now_ms)), has_responded: true };
            }
        }
        if self.chunks_acked == self.manifest.chunks {
            self.end(State::Completed, now_ms);
        }
    }

    pub(crate) fn end(&mut self, state: State, now_ms: u64) {
        (self.state, self.due_ms) = (state, now_ms + HANDOFF_KEPT_MS);
    }

    /// Expires an open handoff whose deadline has passed.
    pub(crate) fn expire_if_due(&mut self, now_ms: u64) {
        if self.is_open() && now_ms >= self.due_ms {
            self.end(State::Expired(self.stall(now_ms)), now_ms);
        }
    }
}
