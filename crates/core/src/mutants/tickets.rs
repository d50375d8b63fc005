//! Bugs in the life of a ticket, in typed codes and in stored replies.

use crate::id::TicketId;
use crate::linking::{Linking, Rollout, RolloutState};
use crate::model::{Rejection, Ticket, TicketState};
use crate::mutants;
use crate::outcome::{Outcome, Reply};
use crate::state::ReadError;
use crate::state_machine::apply::Tx;
use crate::state_machine::command::Command;

/// An approved ticket is cancelled without asking the account's shard, which may already have linked it.
pub(crate) fn cancel_beats_link(ticket: &Ticket) -> Option<TicketState> {
    let is_approved = matches!(ticket.state, TicketState::Approved { .. });
    (is_approved && mutants::is("cancel-beats-link")).then_some(TicketState::Cancelled)
}

/// A compact ticket that has changed since it was opened never expires.
pub(crate) fn scan_cancels_deadline(tx: &Tx<'_>, id: &TicketId) -> Result<bool, ReadError> {
    Ok(mutants::is("scan-cancels-deadline") && tx.ticket(id)?.is_some_and(|ticket| ticket.version > 1))
}

/// A scanned ticket is kept only as long as an abandoned one.
pub(crate) fn scanned_ticket_removed_early() -> bool {
    mutants::is("scanned-ticket-removed-early")
}

/// An abandoned ticket is removed as soon as it ends.
pub(crate) fn unscanned_ticket_removed_at_once() -> bool {
    mutants::is("unscanned-ticket-removed-at-once")
}

/// The last allowed attempt at a code is not counted, so the ticket never locks.
pub(crate) fn last_wrong_code_uncounted(left: u8) -> Option<Rejection> {
    (left == 0 && mutants::is("last-wrong-code-uncounted")).then_some(Rejection::CodeMismatch { left })
}

/// Codes are not indexed, so a newer code for the account displaces the one that its owner is typing.
pub(crate) fn latest_code_displaces() -> bool {
    mutants::is("latest-code-displaces")
}

/// The command's reply is not stored, so a retry runs it again.
pub(crate) fn skips_stored_reply(command: &Command) -> bool {
    mutants::is("replies-not-kept")
        || (mutants::is("unlink-follows-device") && matches!(command, Command::Unlink { .. }))
}

/// The reply of the command that ends a ticket is not stored.
pub(crate) fn linked_ticket_forgets_reply(reply: &Reply) -> bool {
    mutants::is("linked-ticket-forgets-reply")
        && matches!(reply, Ok(Outcome::Ticket(ticket)) if ticket.state.is_terminal())
}

/// New tickets still get the policy of a rollout that was rolled back.
pub(crate) fn rollback_keeps_candidate<'a>(linking: &'a Linking, rollout: Option<&'a Rollout>) -> Option<&'a Rollout> {
    if mutants::is("rollback-keeps-candidate") {
        linking.rollouts.last().filter(|rollout| rollout.state != RolloutState::Completed)
    } else {
        rollout
    }
}

/// A second account that types a code without an account takes the ticket from the first.
pub(crate) fn code_changes_account() -> bool {
    mutants::is("code-changes-account")
}
