//! Mistakes in a leader's background work.

use kindred_core::mutants;

/// Leaves a link unfinished if its frontend has abandoned it.
pub(crate) fn never_resumes_saga() -> bool {
    mutants::is("saga-never-resumed")
}

/// Gives up leadership or slots without logging the tickets in memory.
pub(crate) fn handover_drops_tickets() -> bool {
    mutants::is("handover-drops-tickets")
}

/// Cancels a ticket in memory while its scan is on the way to the log.
pub(crate) fn cancel_overtakes_scan() -> bool {
    mutants::is("cancel-overtakes-scan")
}

/// Expires an approved ticket before its deadline instead of finishing the link.
pub(crate) fn expires_tickets_early() -> bool {
    mutants::is("sweep-unchecked")
}

/// Aborts an account migration after the fence, when the destination may already own the account.
pub(crate) fn aborts_after_fence(is_fenced: bool) -> bool {
    is_fenced && mutants::is("two-owners-after-a-partition")
}

/// Treats an unlink as `refused` if the home region does not respond, which lifts the suspension.
pub(crate) fn refuse_unanswered_unlink<T>(outcome: Option<T>, refused: T) -> Option<T> {
    outcome.or_else(|| mutants::is("suspension-lost").then_some(refused))
}

/// Counts an effect as delivered although the account's shard did not respond or has refused it.
pub(crate) fn acknowledges_undelivered() -> bool {
    mutants::is("effect-acknowledged-undelivered")
}

/// Leaves the settlements that their targets defer in the outbox. The takeover of each saga hides that from devices.
pub(crate) fn skips_deferred_effects(is_deferred: bool) -> bool {
    is_deferred && mutants::is("deferred-settlement-undelivered")
}
