//! Account migration records and steps.

use bytes::Bytes;
use kindred_core::id::AccountId;
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{CompletedMove, FormerStatusIndex, ForwardingRecord, OutboundMove, Redirect};
use kindred_core::state::{AccountPayload, HistoryPiece, Key, PieceSet, Record};

use crate::codec::{Codec, Decoded, Malformed, decode_record, encode_record};
use crate::{keys, proto as pb};

struct_codec! {
    OutboundMove = OutboundMove { to, home_epoch, since_ms, is_fenced, operator }
    CompletedMove = CompletedMove { from, set_version, wall_ms, operator }
    FormerStatusIndex = FormerStatusIndex { home, shard, session, status_index, until_ms }
    ForwardingRecord = ForwardingRecord { home, home_epoch }
    PieceSet = PieceSet { id, count }
}

oneof_codec! {
    Redirect = redirect::Redirect in Redirect(redirect), "redirect of an account" {
        Moving,
        Moved(record),
    }
}

oneof_codec! {
    MoveStep = move_step::Step in MoveStep(step), "step of an account migration" {
        StagePiece(piece),
        Stage(payload),
        Fence { account, home_epoch } = MovingAccount,
        Abort { account, home_epoch } = MovingAccount,
        Commit { account, from, to, home_epoch } = CommitHome,
        Activate { account, home_epoch } = MovingAccount,
        Release { account, home_epoch } = MovingAccount,
        DiscardStaged { account, home_epoch } = MovingAccount,
        RevokeStatusIndexes { account, status_indexes } = RevokeStatusIndexes { home: 0, shard: None },
    }
}

impl Codec<pb::AccountPayload> for AccountPayload {
    fn to_proto(&self) -> pb::AccountPayload {
        let Self { account, from, shard, home_epoch, time_ms, idle_ms, records, pieces } = self;
        to_message!(
            AccountPayload { records: records_to_proto(records) },
            account,
            from,
            shard,
            home_epoch,
            time_ms,
            idle_ms,
            pieces
        )
    }

    fn from_proto(payload: pb::AccountPayload, what: &'static str) -> Decoded<Self> {
        let pb::AccountPayload { home_epoch, time_ms, idle_ms, .. } = payload;
        let account = AccountId::from_proto(payload.account, what)?;
        // Accept only this account's records, which also rules out nested payloads.
        let records = records_from_proto(&payload.records, |key| key.belongs_to() == Some(&account))?;
        let from = Codec::from_proto(payload.from, what)?;
        let shard = Codec::from_proto(payload.shard, what)?;
        let pieces = Codec::from_proto(payload.pieces, what)?;
        Ok(Self { account, from, shard, home_epoch, time_ms, idle_ms, records, pieces })
    }
}

impl Codec<pb::HistoryPiece> for HistoryPiece {
    fn to_proto(&self) -> pb::HistoryPiece {
        let Self { account, set, number, time_ms, idle_ms, records } = self;
        to_message!(HistoryPiece { records: records_to_proto(records) }, account, set, number, time_ms, idle_ms)
    }

    fn from_proto(piece: pb::HistoryPiece, what: &'static str) -> Decoded<Self> {
        let pb::HistoryPiece { number, time_ms, idle_ms, .. } = piece;
        let account = AccountId::from_proto(piece.account, what)?;
        let records = records_from_proto(&piece.records, |key| key.belongs_to() == Some(&account))?;
        let set = Codec::from_proto(piece.set, what)?;
        Ok(Self { account, set, number, time_ms, idle_ms, records })
    }
}

value_codec!(Key = Bytes, |key| keys::record(key).into(), |bytes, _| keys::parse_record(&bytes));

pub(super) fn records_to_proto(records: &[(Key, Record)]) -> Vec<pb::MigratedRecord> {
    records
        .iter()
        .map(|(key, record)| pb::MigratedRecord { key: key.to_proto(), record: encode_record(record) })
        .collect()
}

pub(super) fn records_from_proto(
    all: &[pb::MigratedRecord],
    is_allowed: impl Fn(&Key) -> bool,
) -> Decoded<Vec<(Key, Record)>> {
    let unpacked = |stored: &pb::MigratedRecord| {
        let key = Some(keys::parse_record(&stored.key)?).filter(&is_allowed);
        let key = key.ok_or(Malformed("record that does not belong to the migration"))?;
        decode_record(&key, &stored.record).map(|record| (key, record))
    };
    all.iter().map(unpacked).collect()
}
