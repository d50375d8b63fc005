//! Account migration records and steps.

use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::migration::account::MoveStep;
use kindred_core::model::{CompletedMove, FormerStatusIndex, ForwardingRecord, MigrationState, OutboundMove, Redirect};
use kindred_core::state_machine::state::{AccountPayload, Key, Record};

use crate::codec::Malformed;
use crate::codec::convert::{UNIT, account, decode_all, raw_account, region, required, struct_codec};
use crate::keys;
use crate::proto::storage::v1 as pb;

pub(crate) fn migration_ref_to_proto(account: &AccountId, home_epoch: u64) -> pb::MovingAccount {
    pb::MovingAccount { account: raw_account(account), home_epoch }
}

impl From<&OutboundMove> for pb::Leaving {
    fn from(outbound: &OutboundMove) -> Self {
        Self {
            to: outbound.to.0.into(),
            home_epoch: outbound.home_epoch,
            since_ms: outbound.since_ms,
            fenced: outbound.is_fenced,
            by: outbound.operator.clone(),
        }
    }
}

impl From<&CompletedMove> for pb::Came {
    fn from(completed: &CompletedMove) -> Self {
        Self {
            from: completed.from.0.into(),
            set_version: completed.set_version,
            wall_ms: completed.wall_ms,
            by: completed.operator.clone(),
        }
    }
}

struct_codec! {
    FormerStatusIndex = pb::Listed {
        home: region, shard: optional_shard, session: id, status_index, until_ms
    }
}

pub(crate) fn status_indexes_to_proto(
    account: &AccountId,
    home: RegionIndex,
    shard: Option<ShardId>,
    indexes: &[u64],
) -> pb::EndPlaces {
    pb::EndPlaces {
        account: raw_account(account),
        home: home.0.into(),
        shard: shard.map(|shard| shard.0),
        places: indexes.to_vec(),
    }
}

pub(crate) fn moves_from_proto(
    (outbound, completed): (Option<pb::Leaving>, Option<pb::Came>),
    former_indexes: Vec<pb::Listed>,
) -> Result<MigrationState, Malformed> {
    let outbound = outbound.map(|outbound| {
        let pb::Leaving { to, home_epoch, since_ms, fenced: is_fenced, by: operator } = outbound;
        Ok(OutboundMove { to: region(to)?, home_epoch, since_ms, is_fenced, operator })
    });
    let completed = completed.map(|completed| {
        let pb::Came { from, set_version, wall_ms, by: operator } = completed;
        Ok(CompletedMove { from: region(from)?, set_version, wall_ms, operator })
    });
    Ok(MigrationState {
        outbound: outbound.transpose()?,
        last_move: completed.transpose()?,
        former_indexes: decode_all(former_indexes)?,
    })
}

struct_codec! { ForwardingRecord = pb::Moved { home: region, home_epoch } }

impl From<&Redirect> for pb::Whereabouts {
    fn from(redirect: &Redirect) -> Self {
        use pb::whereabouts::Place;
        Self {
            place: Some(match redirect {
                Redirect::Moving => Place::Moving(UNIT),
                Redirect::Moved(moved) => Place::Moved(moved.into()),
            }),
        }
    }
}

impl TryFrom<pb::Whereabouts> for Redirect {
    type Error = Malformed;
    fn try_from(redirect: pb::Whereabouts) -> Result<Self, Malformed> {
        use pb::whereabouts::Place;
        Ok(match required(redirect.place, "redirect of an account")? {
            Place::Moving(_) => Self::Moving,
            Place::Moved(moved) => Self::Moved(moved.try_into()?),
        })
    }
}

pub(crate) fn records_to_proto(records: &[(Key, Record)]) -> Vec<pb::Belonging> {
    let packed = |(key, record): &_| pb::Belonging {
        key: keys::record(key).into(),
        record: crate::codec::encode_record(record),
    };
    records.iter().map(packed).collect()
}

pub(crate) fn records_from_proto(
    all: &[pb::Belonging],
    is_allowed: impl Fn(&Key) -> bool,
) -> Result<Vec<(Key, Record)>, Malformed> {
    let unpacked = |stored: &pb::Belonging| {
        let key = Some(keys::parse_record(&stored.key)?).filter(&is_allowed);
        let key = key.ok_or(Malformed("record that does not belong to the migration"))?;
        crate::codec::decode_record(&key, &stored.record).map(|record| (key, record))
    };
    all.iter().map(unpacked).collect()
}

impl From<&AccountPayload> for pb::Luggage {
    fn from(payload: &AccountPayload) -> Self {
        Self {
            account: raw_account(&payload.account),
            from: payload.from.0.into(),
            home_epoch: payload.home_epoch,
            time_ms: payload.time_ms,
            idle_ms: payload.idle_ms,
            shard: payload.shard.map(|shard| shard.0),
            records: records_to_proto(&payload.records),
        }
    }
}

impl TryFrom<pb::Luggage> for AccountPayload {
    type Error = Malformed;
    fn try_from(payload: pb::Luggage) -> Result<Self, Malformed> {
        let of = account(&payload.account)?;
        // Accept only this account's records, which also rules out nested payloads.
        let records = records_from_proto(&payload.records, |key| key.belongs_to() == Some(&of))?;
        let pb::Luggage { from, home_epoch, time_ms, idle_ms, .. } = payload;
        Ok(Self {
            account: of,
            from: region(from)?,
            shard: payload.shard.map(ShardId),
            home_epoch,
            time_ms,
            idle_ms,
            records,
        })
    }
}

impl From<&MoveStep> for pb::MoveStep {
    fn from(step: &MoveStep) -> Self {
        use pb::move_step::Step;
        let step = match step {
            MoveStep::Stage(payload) => Step::Bring(payload.as_ref().into()),
            MoveStep::Fence { account, home_epoch } => Step::Fence(migration_ref_to_proto(account, *home_epoch)),
            MoveStep::Abort { account, home_epoch } => Step::GiveUp(migration_ref_to_proto(account, *home_epoch)),
            MoveStep::Commit { account, from, to, home_epoch } => Step::Commit(pb::CommitHome {
                account: raw_account(account),
                from: from.0.into(),
                to: to.0.into(),
                home_epoch: *home_epoch,
            }),
            MoveStep::Activate { account, home_epoch } => Step::Enter(migration_ref_to_proto(account, *home_epoch)),
            MoveStep::Release { account, home_epoch } => Step::Leave(migration_ref_to_proto(account, *home_epoch)),
            MoveStep::DiscardStaged { account, home_epoch } => {
                Step::Forget(migration_ref_to_proto(account, *home_epoch))
            }
            MoveStep::RevokeStatusIndexes { account, status_indexes: indexes } => {
                Step::EndPlaces(status_indexes_to_proto(account, RegionIndex(0), None, indexes))
            }
        };
        Self { step: Some(step) }
    }
}

impl TryFrom<pb::MoveStep> for MoveStep {
    type Error = Malformed;
    fn try_from(step: pb::MoveStep) -> Result<Self, Malformed> {
        use pb::move_step::Step;
        let of = |moving: pb::MovingAccount| Ok::<_, Malformed>((account(&moving.account)?, moving.home_epoch));
        Ok(match required(step.step, "step of an account migration")? {
            Step::Bring(payload) => Self::Stage(Box::new(payload.try_into()?)),
            Step::Fence(moving) => of(moving).map(|(account, home_epoch)| Self::Fence { account, home_epoch })?,
            Step::GiveUp(moving) => of(moving).map(|(account, home_epoch)| Self::Abort { account, home_epoch })?,
            Step::Commit(c) => Self::Commit {
                account: account(&c.account)?,
                from: region(c.from)?,
                to: region(c.to)?,
                home_epoch: c.home_epoch,
            },
            Step::Enter(moving) => of(moving).map(|(account, home_epoch)| Self::Activate { account, home_epoch })?,
            Step::Leave(moving) => of(moving).map(|(account, home_epoch)| Self::Release { account, home_epoch })?,
            Step::Forget(moving) => {
                of(moving).map(|(account, home_epoch)| Self::DiscardStaged { account, home_epoch })?
            }
            Step::EndPlaces(ended) => {
                Self::RevokeStatusIndexes { account: account(&ended.account)?, status_indexes: ended.places }
            }
        })
    }
}
