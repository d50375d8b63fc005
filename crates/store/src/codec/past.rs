//! An account's audit trail.

use kindred_core::past::{Changed, RecordChange};

use super::Malformed;
use super::convert::{id, maybe_id, raw};
use super::entity::{actor_from, actor_to};
use crate::proto::storage::v1 as pb;

impl From<&RecordChange> for pb::RecordChange {
    fn from(change: &RecordChange) -> Self {
        let what = match change.what {
            Changed::Locked => pb::Changed::Locked,
            Changed::Unlocked => pb::Changed::Unlocked,
            Changed::Limit => pb::Changed::Limit,
            Changed::Pinned => pb::Changed::Pinned,
            Changed::Unpinned => pb::Changed::Unpinned,
            Changed::KeyRotated => pb::Changed::KeyRotated,
            Changed::IdleWarned => pb::Changed::IdleWarned,
            Changed::Imported => pb::Changed::Imported,
        };
        Self {
            version: change.version,
            what: what.into(),
            session: change.session.as_ref().map(raw),
            value: change.value,
            actor: Some(actor_to(&change.actor)),
            command: raw(&change.command),
            log_index: change.log_index,
            wall_ms: change.wall_ms,
            policy_version: change.policy_version,
        }
    }
}

impl TryFrom<pb::RecordChange> for RecordChange {
    type Error = Malformed;
    fn try_from(change: pb::RecordChange) -> Result<Self, Malformed> {
        Ok(Self {
            version: change.version,
            what: match pb::Changed::try_from(change.what) {
                Ok(pb::Changed::Locked) => Changed::Locked,
                Ok(pb::Changed::Unlocked) => Changed::Unlocked,
                Ok(pb::Changed::Limit) => Changed::Limit,
                Ok(pb::Changed::Pinned) => Changed::Pinned,
                Ok(pb::Changed::Unpinned) => Changed::Unpinned,
                Ok(pb::Changed::KeyRotated) => Changed::KeyRotated,
                Ok(pb::Changed::IdleWarned) => Changed::IdleWarned,
                Ok(pb::Changed::Imported) => Changed::Imported,
                Ok(pb::Changed::Unspecified) | Err(_) => return Err(Malformed("kind of an audit event")),
            },
            session: maybe_id(change.session.as_ref())?,
            value: change.value,
            actor: actor_from(change.actor, "actor of an audit event")?,
            command: id(&change.command)?,
            log_index: change.log_index,
            wall_ms: change.wall_ms,
            policy_version: change.policy_version,
        })
    }
}
