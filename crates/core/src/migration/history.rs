//! Carries an account's history in pieces, if it is too long for one log entry. Migrations and imports both do so.
//!
//! The destination stages each piece as a record that no query reads. The account then names its [`PieceSet`], and the
//! entry that makes the account visible writes the records of all pieces.
//!
//! **Invariant:** an account appears with every piece that it names, or not at all (I70).

use std::ops::RangeInclusive;

use crate::crypto::canonical::Canonical;
use crate::id::{AccountId, Digest, SessionId};
use crate::limits::HISTORY_PIECE_RECORDS_MAX;
use crate::migration::time_rebase::TimeRebase;
use crate::model::{Account, Stub};
use crate::state::{AccountPayload, HistoryPiece, Key, PieceSet, ReadError, Record, Shard, View, record};

impl HistoryPiece {
    /// Upper bound on the encoded size, in bytes.
    pub fn size_estimate(&self) -> usize {
        const BASE: usize = 1_024;
        BASE + self.records.iter().map(|(_, record)| record.size_estimate()).sum::<usize>()
    }

    /// Drops the sessions that have ended since `account` was read, so that the piece fits that state.
    pub fn retain_ended_in(&mut self, account: &Account) {
        let had_ended = |id: &SessionId, seq: u64| seq < account.next_session_seq && account.session(id).is_none();
        self.records.retain(|(_, record)| match record {
            Record::Tombstone(tombstone) => had_ended(&tombstone.session.id, tombstone.session.seq),
            Record::Stub(stub) => had_ended(&stub.session, stub.seq),
            _ => true,
        });
    }

    /// Reduces the tombstones to stubs. Those of a deleted account hold personal data that awaits erasure.
    pub fn erase_tombstones(&mut self) {
        for (key, record) in &mut self.records {
            if let Record::Tombstone(tombstone) = record {
                let stub = Stub::from(&*tombstone);
                (*key, *record) = (Key::Stub(self.account.clone(), stub.session), Record::Stub(stub));
            }
        }
    }

    /// The records, with their timestamps on another shard's clocks.
    pub(crate) fn rebased_records(self, now_ms: u64, idle_ms: u64) -> Vec<(Key, Record)> {
        let rebase = TimeRebase { from_ms: self.time_ms, now_ms, idle: Some((self.idle_ms, idle_ms)) };
        let mut records = self.records;
        records.iter_mut().for_each(|(_, record)| rebase.record(record));
        records
    }
}

/// Reads the records that follow `after` in an export of the account's history. The piece is empty at the end, and the
/// caller sets its `set` and `number`.
///
/// The account may change between two calls. Tombstones come before stubs, so one that is reduced meanwhile may be read
/// twice, but is never missed.
pub(crate) fn read_for_export(
    view: &dyn View,
    id: &AccountId,
    after: Option<&Key>,
    time_ms: u64,
) -> Result<HistoryPiece, ReadError> {
    let ranges: [RangeInclusive<Key>; 3] = [
        Key::Tombstone(id.clone(), SessionId([0; 16]))..=Key::Tombstone(id.clone(), SessionId([0xFF; 16])),
        Key::Stub(id.clone(), SessionId([0; 16]))..=Key::Stub(id.clone(), SessionId([0xFF; 16])),
        Key::KeyIndex(id.clone(), Digest([0; 32]))..=Key::KeyIndex(id.clone(), Digest([0xFF; 32])),
    ];
    let mut records = Vec::new();
    for range in ranges.into_iter().skip_while(|range| after.is_some_and(|key| !range.contains(key))) {
        let first = after.filter(|key| range.contains(*key)).unwrap_or(range.start());
        let room = HISTORY_PIECE_RECORDS_MAX - records.len();
        let found = view.records(first.clone()..=range.end().clone(), room + 1)?;
        records.extend(found.into_iter().filter(|(key, _)| Some(key) != after).take(room));
    }
    let idle_ms = Shard::of(view)?.idle_ms;
    Ok(HistoryPiece { account: id.clone(), set: Digest([0; 32]), number: 0, time_ms, idle_ms, records })
}

/// The kind and id of a record that may travel in a piece. The number of all other records has a limit.
pub(crate) fn history_id<'a>(key: &'a Key, account: &Account) -> Option<(u64, &'a [u8])> {
    match key {
        Key::Tombstone(_, session) => Some((1, session.as_bytes())),
        Key::Stub(_, session) => Some((2, session.as_bytes())),
        Key::KeyIndex(_, hash) => Some((3, hash.as_bytes())),
        Key::Outcome(_, ticket) => Some((4, ticket.as_bytes())),
        Key::AccountReply(_, request) => Some((5, request.as_bytes())),
        Key::Handoff(_, companion) if account.session(companion).is_none() => Some((6, companion.as_bytes())),
        _ => None,
    }
}

impl AccountPayload {
    /// Moves the history into pieces of at most `bytes_max` each, or of one record if that is larger.
    ///
    /// The set's id is a digest of the keys in each piece. A retry therefore stages the same pieces again, unless
    /// records have expired meanwhile.
    pub fn take_pieces(&mut self, bytes_max: usize) -> Vec<HistoryPiece> {
        let account = self.records.iter().find_map(|(_, it)| record!(Account, Some(it)).cloned());
        let Some(account) = account else { return Vec::new() };
        let mut digest = Canonical::new("kindred/history/v1").u64(self.home_epoch);
        let mut batches: Vec<Vec<(Key, Record)>> = Vec::new();
        let mut batch = Vec::new();
        let mut bytes = 0;
        for (key, record) in std::mem::take(&mut self.records) {
            let Some((kind, id)) = history_id(&key, &account) else {
                self.records.push((key, record));
                continue;
            };
            if bytes + record.size_estimate() > bytes_max && !batch.is_empty() {
                batches.push(std::mem::take(&mut batch));
                digest = Canonical::new("kindred/history/v1").bytes(digest.digest().as_bytes());
                bytes = 0;
            }
            digest = digest.u64(kind).bytes(id);
            bytes += record.size_estimate();
            batch.push((key, record));
        }
        batches.push(batch);
        let set = digest.digest();
        self.pieces = Some(PieceSet { id: set, count: u32::try_from(batches.len()).unwrap_or(u32::MAX) });
        let Self { time_ms, idle_ms, .. } = *self;
        let piece =
            |(number, records)| HistoryPiece { account: account.id.clone(), set, number, time_ms, idle_ms, records };
        (0_u32..).zip(batches).map(piece).collect()
    }
}
