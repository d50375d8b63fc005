//! Post-recovery repair commands, and the query that finds the accounts of sessions.

use kindred_core::disaster_recovery::repair::{LostSession, Repair};
use kindred_core::id::{AccountId, SessionId};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_core::state_machine::query::Answer;

use crate::codec::Malformed;
use crate::codec::account::activity::{session_to_proto, sessions_from_proto};
use crate::codec::convert::{account, decode_all, encode_all, id, ids, raw, raw_account, raws, required};
use crate::proto::shard::v1 as shard_pb;
use crate::proto::storage::v1 as pb;

impl From<&Repair> for pb::Recall {
    fn from(repair: &Repair) -> Self {
        use pb::recall::Recall as Arm;
        let arm = match repair {
            Repair::Record(ended) => Arm::Note(pb::EndedStubs { ended: encode_all(ended) }),
            Repair::Revoke { gateway, sessions } => Arm::End(pb::EndAgain {
                gateway: gateway.clone(),
                sessions: sessions.iter().map(session_to_proto).collect(),
            }),
            Repair::Publish(sessions) => Arm::Tell(pb::Sessions { sessions: raws(sessions) }),
            Repair::Readmit(lost) => Arm::Readmit(pb::Readmit {
                account: raw_account(&lost.account),
                session: raw(&lost.session),
                device_key: raw(&lost.device_key),
                key_generation: lost.key_generation,
                platform: lost.platform.clone(),
                set_version: lost.set_version,
            }),
        };
        Self { recall: Some(arm) }
    }
}

impl TryFrom<pb::Recall> for Repair {
    type Error = Malformed;
    fn try_from(repair: pb::Recall) -> Result<Self, Malformed> {
        use pb::recall::Recall as Arm;
        Ok(match required(repair.recall, "variant of a repair step")? {
            Arm::Note(c) => Self::Record(decode_all(c.ended)?),
            Arm::End(c) => Self::Revoke { gateway: c.gateway, sessions: sessions_from_proto(&c.sessions)? },
            Arm::Tell(c) => Self::Publish(ids(&c.sessions)?),
            Arm::Readmit(c) => Self::Readmit(Box::new(LostSession {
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

pub(crate) fn holders_query_to_proto(after: Option<&AccountId>, sessions: &[SessionId]) -> shard_pb::HoldersQuery {
    shard_pb::HoldersQuery { after: after.map(raw_account), sessions: raws(sessions) }
}

pub(crate) fn holders_query_from_proto(
    query: &shard_pb::HoldersQuery,
) -> Result<(Option<AccountId>, Vec<SessionId>), Malformed> {
    if query.sessions.len() > SESSIONS_PER_QUERY_MAX {
        return Err(Malformed("number of sessions in a query"));
    }
    Ok((query.after.as_ref().map(account).transpose()?, ids(&query.sessions)?))
}

pub(crate) fn holders_answer_to_proto(
    found: &[(AccountId, SessionId)],
    last: Option<&AccountId>,
) -> shard_pb::HoldersAnswer {
    shard_pb::HoldersAnswer { held: found.iter().map(session_to_proto).collect(), last: last.map(raw_account) }
}

pub(crate) fn holders_answer_from_proto(answer: &shard_pb::HoldersAnswer) -> Result<Answer, Malformed> {
    Ok(Answer::FindSessions {
        found: sessions_from_proto(&answer.held)?,
        last: answer.last.as_ref().map(account).transpose()?,
    })
}
