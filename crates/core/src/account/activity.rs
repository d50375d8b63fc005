//! Last-seen tracking and idle expiry of sessions.
//!
//! Times are on the shard's *idle clock* ([`crate::state::Shard::idle_ms`]). It follows shard time but
//! stops while no session at all is seen, since that indicates an outage rather than idle devices.

use crate::limits::{COMPANION_IDLE_MS, IDLE_WARNINGS_MS, PRIMARY_IDLE_MS};
use crate::model::{Activity, Role, Session};

/// What a sweep for idle sessions may do to a session now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum IdleAction {
    /// No step is due, or the session is pinned or has a lifetime.
    Nothing,
    /// Warn the owner that the session will expire unless it is used.
    Warning {
        /// Time left until the session expires, on the idle clock.
        ends_in_ms: u64,
    },
    /// End the idle companion. A primary is never ended.
    End,
}

/// The idle warning or expiry that is due for the session. It advances one step at most, however late the sweep runs,
/// so the owner always gets the full notice that a warning promised (I18).
pub fn due_action(session: &Session, idle_ms: u64) -> IdleAction {
    if session.pinned || session.lifetime_ms > 0 {
        return IdleAction::Nothing;
    }
    let Activity { seen_ms, warnings, warned_ms, .. } = session.activity;
    let unseen_ms = idle_ms.saturating_sub(seen_ms);
    let limit_ms = match session.role {
        Role::Primary => PRIMARY_IDLE_MS,
        Role::Companion => COMPANION_IDLE_MS,
    };
    let before = |warning: usize| IDLE_WARNINGS_MS.get(warning).copied().unwrap_or(0);
    let step = usize::from(warnings);
    // The full interval between the previous step and this one must have passed.
    let has_waited = step == 0 || idle_ms.saturating_sub(warned_ms) >= before(step - 1) - before(step);
    if !has_waited || unseen_ms + before(step) < limit_ms {
        return IdleAction::Nothing;
    }
    match (IDLE_WARNINGS_MS.get(step), session.role) {
        (Some(ends_in_ms), _) => IdleAction::Warning { ends_in_ms: *ends_in_ms },
        (None, Role::Companion) => IdleAction::End,
        (None, Role::Primary) => IdleAction::Nothing,
    }
}
