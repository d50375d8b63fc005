//! The commands that wait to share the shard's next entry instead of causing one.

use kindred_core::limits::ACK_EFFECTS_MAX;
use kindred_core::model::TicketOutcome;
use kindred_core::outcome::Effect;
use kindred_core::state::{Key, Record, View as _};
use kindred_core::state_machine::command::Command;
use kindred_wire::shards::may_linger;

use crate::raft::batching::Delay;
use crate::replica::Replica;

pub(super) fn delay_of(replica: &Replica, command: &Command) -> Delay {
    if is_deferrable(replica, command) {
        Delay::Defer
    } else if may_linger(command) {
        Delay::Linger
    } else {
        Delay::None
    }
}

/// Whether no device waits for the command itself. Watches learn of a link from the account's shard.
fn is_deferrable(replica: &Replica, command: &Command) -> bool {
    match command {
        // The scan that follows starts the entry. A handover waits for its last few tickets.
        Command::StoreTicket(_) => true,
        // A full one is part of a backlog.
        Command::AckEffects { effects } => effects.len() < ACK_EFFECTS_MAX,
        Command::Settle { ticket, outcome: TicketOutcome::Linked(_) } => {
            let found = replica.state.read(|view, _| view.get(&Key::Ticket(*ticket)));
            matches!(found, Ok(Some(Record::Ticket(ticket))) if ticket.awaited_regional_account().is_some())
        }
        _ => false,
    }
}

/// Whether the target of an effect in this replica's outbox will defer it.
pub(crate) fn is_deferred_at_target(replica: &Replica, effect: &Effect) -> bool {
    let Effect::Settle { ticket, outcome: TicketOutcome::Linked(_) } = effect else { return false };
    replica.home == Some(ticket.region())
}
