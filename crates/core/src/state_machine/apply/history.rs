//! Stages the pieces of a long history ([`crate::migration::history`]), and removes those of abandoned attempts.

use super::{StepResult, Tx};
use crate::id::{AccountId, Digest};
use crate::limits::ACCOUNT_PAYLOAD_KEPT_MS;
use crate::outcome::Outcome;
use crate::state::{HistoryPiece, Key, PieceSet, ReadError, Record, Timer, record};

impl Tx<'_> {
    pub(super) fn stage_piece(&mut self, piece: &HistoryPiece) -> StepResult {
        let key = Key::StagedPiece(piece.account.clone(), piece.set, piece.number);
        self.put(key, Record::StagedPiece(Box::new(piece.clone())));
        self.schedule_piece_removal(&piece.account, piece.set, piece.number);
        Ok(Ok(Outcome::Done))
    }

    /// The pieces of the set, in order; `None` unless all are staged.
    pub(super) fn staged_pieces(
        &self,
        id: &AccountId,
        set: Option<PieceSet>,
    ) -> Result<Option<Vec<HistoryPiece>>, ReadError> {
        let mut pieces = Vec::new();
        for key in piece_keys(id, set) {
            let Some(piece) = record!(StagedPiece, self.get(&key)?) else { return Ok(None) };
            pieces.push(*piece);
        }
        Ok(Some(pieces))
    }

    /// Their timers stay, and find nothing when they fire.
    pub(super) fn delete_pieces(&mut self, id: &AccountId, set: Option<PieceSet>) {
        piece_keys(id, set).for_each(|key| self.delete(key));
    }

    pub(super) fn on_piece_timer(&mut self, id: &AccountId, set: Digest, number: u32) -> Result<(), ReadError> {
        let key = Key::StagedPiece(id.clone(), set, number);
        if self.get(&key)?.is_none() {
            return Ok(());
        }
        let is_named = self.staged_payload(id)?.and_then(|payload| payload.pieces).is_some_and(|it| it.id == set);
        // While the slot is being copied here, the payload that names the piece may not have arrived.
        if is_named || !self.shard.accepts_writes(|| Some(id.slot())) {
            self.schedule_piece_removal(id, set, number);
        } else {
            self.delete(key);
        }
        Ok(())
    }

    fn schedule_piece_removal(&mut self, id: &AccountId, set: Digest, number: u32) {
        self.set_timer(self.now() + ACCOUNT_PAYLOAD_KEPT_MS, Timer::PieceRemoval(id.clone(), set, number));
    }
}

fn piece_keys(id: &AccountId, set: Option<PieceSet>) -> impl Iterator<Item = Key> {
    set.into_iter().flat_map(move |set| (0..set.count).map(move |number| Key::StagedPiece(id.clone(), set.id, number)))
}
