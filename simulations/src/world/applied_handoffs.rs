//! The handoff records that one log entry wrote or deleted, in the form that the checkers read.

use kindred_check::log::handoff_progress::HandoffWrites;
use kindred_check::{HandoffState, HandoffStatus};
use kindred_core::handoff::{Handoff, State};
use kindred_core::id::ShardId;
use kindred_core::state_machine::state::{Key, Record, View as _};
use kindred_store::codec::decode_record;
use kindred_store::engine::{Column, Read, Write};
use kindred_store::keys;
use kindred_store::state::StateView;

/// `None` if the batch changes no handoff of the shard's live generation.
pub(super) fn read_writes(
    batch: &[Write],
    visible: &dyn Read,
    shard: ShardId,
    generation: u32,
    log_index: u64,
) -> Option<HandoffWrites> {
    let mut writes = HandoffWrites { shard: shard.0, log_index, ..HandoffWrites::default() };
    let view = StateView::new(visible, shard, generation);
    for write in batch {
        let (Write::Put(Column::State, key, _) | Write::Delete(Column::State, key)) = write else { continue };
        let Ok((of_shard, of_generation, key)) = keys::parse_state(key) else { continue };
        let Key::Handoff(account, companion) = &key else { continue };
        match write {
            _ if (of_shard, of_generation) != (shard, generation) => {}
            Write::Put(_, _, value) => {
                if let Ok(Record::Handoff(handoff)) = decode_record(&key, value) {
                    writes.written.push(status(&handoff));
                }
            }
            _ if matches!(view.get(&Key::Deleted(account.clone())), Ok(None)) => {
                writes.deleted.push(companion.to_string());
            }
            _ => {}
        }
    }
    Some(writes).filter(|writes| !writes.written.is_empty() || !writes.deleted.is_empty())
}

fn status(handoff: &Handoff) -> HandoffStatus {
    HandoffStatus {
        companion: handoff.companion.to_string(),
        attempt: handoff.attempt,
        state: match handoff.state {
            State::Transferring => HandoffState::Transferring,
            State::Completed => HandoffState::Completed,
            State::Skipped => HandoffState::Skipped,
            State::Failed { .. } => HandoffState::Failed,
            State::Expired(_) => HandoffState::Expired,
        },
        chunks: handoff.manifest.chunks,
        chunks_sent: handoff.chunks_sent,
        chunks_acked: handoff.chunks_acked,
        ..HandoffStatus::default()
    }
}
