//! Account migration records and steps.

use kindred_core::id::{AccountId, RegionIndex, ShardId};
use kindred_core::moving::{Came, Leaving, Listed, Luggage, MoveStep, Moved, Moves, Whereabouts};
use kindred_core::state::{Key, Record};

use super::Malformed;
use super::convert::{UNIT, account, id, need, parts, raw, raw_account, region};
use crate::keys;
use crate::proto::storage::v1 as pb;

pub(super) fn moving_to(account: &AccountId, home_epoch: u64) -> pb::MovingAccount {
    pb::MovingAccount { account: raw_account(account), home_epoch }
}

impl From<&Leaving> for pb::Leaving {
    fn from(leaving: &Leaving) -> Self {
        Self {
            to: leaving.to.0.into(),
            home_epoch: leaving.home_epoch,
            since_ms: leaving.since_ms,
            fenced: leaving.is_fenced,
            by: leaving.by.clone(),
        }
    }
}

impl From<&Came> for pb::Came {
    fn from(came: &Came) -> Self {
        Self { from: came.from.0.into(), set_version: came.set_version, wall_ms: came.wall_ms, by: came.by.clone() }
    }
}

impl From<&Listed> for pb::Listed {
    fn from(listed: &Listed) -> Self {
        let Listed { home, shard, session, status_index, until_ms } = listed;
        Self {
            home: home.0.into(),
            shard: shard.map(|shard| shard.0),
            session: raw(session),
            status_index: *status_index,
            until_ms: *until_ms,
        }
    }
}

impl TryFrom<pb::Listed> for Listed {
    type Error = Malformed;
    fn try_from(listed: pb::Listed) -> Result<Self, Malformed> {
        let pb::Listed { home, shard, session, status_index, until_ms } = listed;
        Ok(Self { home: region(home)?, shard: shard.map(ShardId), session: id(&session)?, status_index, until_ms })
    }
}

pub(super) fn end_places(
    account: &AccountId,
    home: RegionIndex,
    shard: Option<ShardId>,
    places: &[u64],
) -> pb::EndPlaces {
    pb::EndPlaces {
        account: raw_account(account),
        home: home.0.into(),
        shard: shard.map(|shard| shard.0),
        places: places.to_vec(),
    }
}

pub(super) fn moves_from(
    (leaving, came): (Option<pb::Leaving>, Option<pb::Came>),
    listed: Vec<pb::Listed>,
) -> Result<Moves, Malformed> {
    let leaving = leaving.map(|leaving| {
        let pb::Leaving { to, home_epoch, since_ms, fenced: is_fenced, by } = leaving;
        Ok(Leaving { to: region(to)?, home_epoch, since_ms, is_fenced, by })
    });
    let came = came.map(|came| {
        let pb::Came { from, set_version, wall_ms, by } = came;
        Ok(Came { from: region(from)?, set_version, wall_ms, by })
    });
    Ok(Moves { leaving: leaving.transpose()?, came: came.transpose()?, listed: parts(listed)? })
}

impl From<&Moved> for pb::Moved {
    fn from(moved: &Moved) -> Self {
        Self { home: moved.home.0.into(), home_epoch: moved.home_epoch }
    }
}

impl TryFrom<pb::Moved> for Moved {
    type Error = Malformed;
    fn try_from(moved: pb::Moved) -> Result<Self, Malformed> {
        Ok(Self { home: region(moved.home)?, home_epoch: moved.home_epoch })
    }
}

impl From<&Whereabouts> for pb::Whereabouts {
    fn from(whereabouts: &Whereabouts) -> Self {
        use pb::whereabouts::Place;
        Self {
            place: Some(match whereabouts {
                Whereabouts::Moving => Place::Moving(UNIT),
                Whereabouts::Moved(moved) => Place::Moved(moved.into()),
            }),
        }
    }
}

impl TryFrom<pb::Whereabouts> for Whereabouts {
    type Error = Malformed;
    fn try_from(whereabouts: pb::Whereabouts) -> Result<Self, Malformed> {
        use pb::whereabouts::Place;
        Ok(match need(whereabouts.place, "redirect of an account")? {
            Place::Moving(_) => Self::Moving,
            Place::Moved(moved) => Self::Moved(moved.try_into()?),
        })
    }
}

pub(super) fn belongings_to(records: &[(Key, Record)]) -> Vec<pb::Belonging> {
    let packed =
        |(key, record): &_| pb::Belonging { key: keys::record(key).into(), record: super::encode_record(record) };
    records.iter().map(packed).collect()
}

pub(super) fn belongings_from(
    all: &[pb::Belonging],
    may_come: impl Fn(&Key) -> bool,
) -> Result<Vec<(Key, Record)>, Malformed> {
    let unpacked = |belonging: &pb::Belonging| {
        let key = Some(keys::parse_record(&belonging.key)?).filter(&may_come);
        let key = key.ok_or(Malformed("record that does not belong to the migration"))?;
        super::decode_record(&key, &belonging.record).map(|record| (key, record))
    };
    all.iter().map(unpacked).collect()
}

impl From<&Luggage> for pb::Luggage {
    fn from(luggage: &Luggage) -> Self {
        Self {
            account: raw_account(&luggage.account),
            from: luggage.from.0.into(),
            home_epoch: luggage.home_epoch,
            time_ms: luggage.time_ms,
            idle_ms: luggage.idle_ms,
            shard: luggage.shard.map(|shard| shard.0),
            records: belongings_to(&luggage.records),
        }
    }
}

impl TryFrom<pb::Luggage> for Luggage {
    type Error = Malformed;
    fn try_from(luggage: pb::Luggage) -> Result<Self, Malformed> {
        let of = account(&luggage.account)?;
        // Accept only this account's records, which also rules out nested payloads.
        let records = belongings_from(&luggage.records, |key| key.belongs_to() == Some(&of))?;
        let pb::Luggage { from, home_epoch, time_ms, idle_ms, .. } = luggage;
        Ok(Self {
            account: of,
            from: region(from)?,
            shard: luggage.shard.map(ShardId),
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
            MoveStep::Bring(luggage) => Step::Bring(luggage.as_ref().into()),
            MoveStep::Fence { account, home_epoch } => Step::Fence(moving_to(account, *home_epoch)),
            MoveStep::GiveUp { account, home_epoch } => Step::GiveUp(moving_to(account, *home_epoch)),
            MoveStep::Commit { account, from, to, home_epoch } => Step::Commit(pb::CommitHome {
                account: raw_account(account),
                from: from.0.into(),
                to: to.0.into(),
                home_epoch: *home_epoch,
            }),
            MoveStep::Enter { account, home_epoch } => Step::Enter(moving_to(account, *home_epoch)),
            MoveStep::Leave { account, home_epoch } => Step::Leave(moving_to(account, *home_epoch)),
            MoveStep::Forget { account, home_epoch } => Step::Forget(moving_to(account, *home_epoch)),
            MoveStep::EndPlaces { account, places } => {
                Step::EndPlaces(end_places(account, RegionIndex(0), None, places))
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
        Ok(match need(step.step, "step of an account migration")? {
            Step::Bring(luggage) => Self::Bring(Box::new(luggage.try_into()?)),
            Step::Fence(moving) => of(moving).map(|(account, home_epoch)| Self::Fence { account, home_epoch })?,
            Step::GiveUp(moving) => of(moving).map(|(account, home_epoch)| Self::GiveUp { account, home_epoch })?,
            Step::Commit(c) => Self::Commit {
                account: account(&c.account)?,
                from: region(c.from)?,
                to: region(c.to)?,
                home_epoch: c.home_epoch,
            },
            Step::Enter(moving) => of(moving).map(|(account, home_epoch)| Self::Enter { account, home_epoch })?,
            Step::Leave(moving) => of(moving).map(|(account, home_epoch)| Self::Leave { account, home_epoch })?,
            Step::Forget(moving) => of(moving).map(|(account, home_epoch)| Self::Forget { account, home_epoch })?,
            Step::EndPlaces(ended) => Self::EndPlaces { account: account(&ended.account)?, places: ended.places },
        })
    }
}
