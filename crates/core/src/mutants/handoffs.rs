//! Bugs in history handoffs.

use super::session_set::end_session;
use crate::handoff::{Handoff, HandoffStep, Report, Side};
use crate::id::{AccountId, SessionId};
use crate::model::Actor;
use crate::mutants;
use crate::state::{Key, ReadError};
use crate::state_machine::apply::Tx;
use crate::state_machine::command::Invocation;

/// A failed handoff ends the companion's session.
pub(crate) fn handoff_failure_ends_session(
    tx: &mut Tx<'_>,
    invocation: &Invocation,
    id: &AccountId,
    companion: &SessionId,
    step: &HandoffStep,
) -> Result<(), ReadError> {
    if mutants::is("handoff-failure-ends-session")
        && matches!(step, HandoffStep::Fail { .. })
        && let Ok((account, Some(actor))) = tx.authorize(invocation, id, None)?
        && let Some(position) = account.sessions.iter().position(|session| session.id == *companion)
    {
        end_session(tx, invocation, &account, position, Actor::Session(actor.id));
    }
    Ok(())
}

/// An open handoff ignores its timer.
pub(crate) fn handoff_never_expires(handoff: &Handoff) -> bool {
    mutants::is("handoff-never-expires") && handoff.is_open()
}

/// An ended handoff gets no timer, so its record is never removed.
pub(crate) fn ended_handoff_kept(handoff: Option<&Handoff>) -> bool {
    mutants::is("ended-handoff-kept") && !handoff.is_some_and(Handoff::is_open)
}

/// A migrated handoff gets no timer at its destination.
pub(crate) fn moved_handoff_has_no_timer(key: &Key) -> bool {
    mutants::is("moved-handoff-has-no-timer") && matches!(key, Key::Handoff(..))
}

/// A report that arrives late sets the acknowledged chunks back.
pub(crate) fn late_report_lowers_progress(handoff: &mut Handoff, report: &Report) {
    if mutants::is("late-report-lowers-progress") {
        handoff.chunks_acked = report.chunks_acked.min(handoff.manifest.chunks);
    }
}

/// The heartbeat of one side also counts for the other.
pub(crate) fn heartbeat_counts_for_both(report: &Report, seen_ms: Option<u64>) -> Option<u64> {
    if mutants::is("heartbeat-counts-for-both") { report.source_seen_ms.max(report.companion_seen_ms) } else { seen_ms }
}

/// A stall is attributed to the side that is not silent.
pub(crate) fn stall_blames_other_side(owner: Side) -> Side {
    match (mutants::is("stall-blames-other-side"), owner) {
        (true, Side::Source) => Side::Companion,
        (true, Side::Companion) => Side::Source,
        (false, owner) => owner,
    }
}
