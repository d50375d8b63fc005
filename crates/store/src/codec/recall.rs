//! Post-recovery repair commands, and the query that finds the accounts of sessions.

use kindred_core::command::Answer;
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::SESSIONS_ASKED_MAX;
use kindred_core::recall::{Forgotten, Recall};

use super::Malformed;
use super::convert::{account, each, id, ids, need, parts, raw, raw_account, raws};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

impl From<&Recall> for pb::Recall {
    fn from(recall: &Recall) -> Self {
        use pb::recall::Recall as Arm;
        let arm = match recall {
            Recall::Note(ended) => Arm::Note(pb::EndedStubs { ended: each(ended) }),
            Recall::End { gateway, sessions } => {
                Arm::End(pb::EndAgain { gateway: gateway.clone(), sessions: sessions.iter().map(named).collect() })
            }
            Recall::Tell(sessions) => Arm::Tell(pb::Sessions { sessions: raws(sessions) }),
            Recall::Readmit(forgotten) => Arm::Readmit(pb::Readmit {
                account: raw_account(&forgotten.account),
                session: raw(&forgotten.session),
                device_key: raw(&forgotten.device_key),
                key_generation: forgotten.key_generation,
                platform: forgotten.platform.clone(),
                set_version: forgotten.set_version,
            }),
        };
        Self { recall: Some(arm) }
    }
}

impl TryFrom<pb::Recall> for Recall {
    type Error = Malformed;
    fn try_from(recall: pb::Recall) -> Result<Self, Malformed> {
        use pb::recall::Recall as Arm;
        Ok(match need(recall.recall, "variant of a repair step")? {
            Arm::Note(c) => Self::Note(parts(c.ended)?),
            Arm::End(c) => Self::End { gateway: c.gateway, sessions: named_from(&c.sessions)? },
            Arm::Tell(c) => Self::Tell(ids(&c.sessions)?),
            Arm::Readmit(c) => Self::Readmit(Box::new(Forgotten {
                account: account(&c.account)?,
                session: id(&c.session)?,
                device_key: id(&c.device_key)?,
                key_generation: c.key_generation,
                platform: c.platform,
                set_version: c.set_version,
            })),
        })
    }
}

fn named((of, session): &(AccountId, SessionId)) -> pb::SessionOfAccount {
    pb::SessionOfAccount { account: raw_account(of), session: raw(session) }
}

fn named_from(all: &[pb::SessionOfAccount]) -> Result<Vec<(AccountId, SessionId)>, Malformed> {
    all.iter().map(|one| Ok((account(&one.account)?, id(&one.session)?))).collect()
}

pub(super) fn holders_to(after: Option<&AccountId>, sessions: &[SessionId]) -> shard_pb::HoldersQuery {
    shard_pb::HoldersQuery { after: after.map(raw_account), sessions: raws(sessions) }
}

pub(super) fn holders_from(query: &shard_pb::HoldersQuery) -> Result<(Option<AccountId>, Vec<SessionId>), Malformed> {
    if query.sessions.len() > SESSIONS_ASKED_MAX {
        return Err(Malformed("number of sessions in a query"));
    }
    Ok((query.after.as_ref().map(account).transpose()?, ids(&query.sessions)?))
}

pub(super) fn held_to(held: &[(AccountId, SessionId)], last: Option<&AccountId>) -> shard_pb::HoldersAnswer {
    shard_pb::HoldersAnswer { held: held.iter().map(named).collect(), last: last.map(raw_account) }
}

pub(super) fn held_from(answer: &shard_pb::HoldersAnswer) -> Result<Answer, Malformed> {
    Ok(Answer::Holders { held: named_from(&answer.held)?, last: answer.last.as_ref().map(account).transpose()? })
}
