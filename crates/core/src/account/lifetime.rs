//! Sessions that end by themselves. A lifetime of 0 stands for no limit.
//!
//! Two clocks measure a lifetime, and the first to reach its end counts. Shard time stands still during an outage, and
//! the wall clock can be set back, so either alone could extend it.
//!
//! **Invariant:** a session with a lifetime gets its tombstone once that has passed, and never expires earlier (I51).
//!
//! **Invariant:** a session does not outlast the lifetime of its approver (I52).

use crate::limits::{SESSION_LIFETIME_MS_MAX, SESSION_LIFETIME_MS_MIN};
use crate::model::Session;
use crate::mutant;

/// Whether a caller may ask for this lifetime.
pub fn is_valid(lifetime_ms: u64) -> bool {
    lifetime_ms == 0 || (SESSION_LIFETIME_MS_MIN..=SESSION_LIFETIME_MS_MAX).contains(&lifetime_ms)
}

/// The stricter of two limits.
pub fn shorter(one_ms: u64, other_ms: u64) -> u64 {
    [one_ms, other_ms].into_iter().filter(|ms| *ms > 0).min().unwrap_or(0)
}

impl Session {
    /// Time until the session is due to expire; `None` if it has no limit. It stays live until a Tick ends it.
    pub fn time_left_ms(&self, now_ms: u64, wall_ms: u64) -> Option<u64> {
        let by_wall_ms = self.expires_wall_ms().map_or(u64::MAX, |end_ms| end_ms.saturating_sub(wall_ms));
        (self.expires_at_ms > 0).then(|| self.expires_at_ms.saturating_sub(now_ms).min(by_wall_ms))
    }

    /// The end of the lifetime on the wall clock. `None` if it has no limit, or was imported without a date.
    pub fn expires_wall_ms(&self) -> Option<u64> {
        let is_dated = self.lifetime_ms > 0 && self.linked_wall_ms >= WALL_TIMERS_FROM_MS;
        is_dated.then(|| self.linked_wall_ms.saturating_add(self.lifetime_ms))
    }

    /// Gives a new session its lifetime.
    pub(crate) fn with_lifetime(self, lifetime_ms: u64) -> Self {
        Self { lifetime_ms, expires_at_ms: end_ms(self.linked_at_ms, lifetime_ms), ..self }
    }
}

fn end_ms(linked_at_ms: u64, lifetime_ms: u64) -> u64 {
    mutant!(let lifetime_ms = crate::mutants::session_expires_early(lifetime_ms));
    if lifetime_ms == 0 { 0 } else { linked_at_ms.saturating_add(lifetime_ms) }
}

/// Timers that are due from this time on run on the wall clock. It is in 2004, and no shard gets 34 years old.
pub const WALL_TIMERS_FROM_MS: u64 = 1 << 40;
