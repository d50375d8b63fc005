//! Reconcile queries and their results.

use std::sync::Arc;

use kindred_core::id::AccountId;
use kindred_core::reconcile::{ClientView, Differences, Set, StoredState, UnexpectedSession, Verdict};
use kindred_core::state_machine::query::Comparison;

use crate::codec::Malformed;
use crate::codec::convert::{
    UNIT, account, decode_all, decode_required, encode_all, id, ids, raw, raw_account, raws, required,
};
use crate::proto::shard::v1 as pb;

pub(crate) fn query_to_proto(account: &AccountId, view: &ClientView) -> pb::ReconcileQuery {
    use pb::reconcile_query::Set as Arm;
    let set = match &view.set {
        Set::Digest(digest) => Arm::Digest(raw(digest)),
        Set::Sessions(sessions) => {
            let each = sessions.iter().map(|(id, seq)| pb::BelievedSession { session: raw(id), seq: *seq });
            Arm::Sessions(pb::BelievedSessions { sessions: each.collect() })
        }
    };
    pb::ReconcileQuery { account: raw_account(account), set_version: view.set_version, set: Some(set) }
}

pub(crate) fn query_from_proto(query: pb::ReconcileQuery) -> Result<(AccountId, ClientView), Malformed> {
    use pb::reconcile_query::Set as Arm;
    let set = match required(query.set, "set of a view")? {
        Arm::Digest(digest) => Set::Digest(id(&digest)?),
        Arm::Sessions(all) => {
            let each = all.sessions.iter().map(|session| Ok((id(&session.session)?, session.seq)));
            Set::Sessions(each.collect::<Result<_, Malformed>>()?)
        }
    };
    Ok((account(&query.account)?, ClientView { set_version: query.set_version, set }))
}

impl From<&Comparison> for pb::ReconcileAnswer {
    fn from(compared: &Comparison) -> Self {
        use pb::reconcile_answer::Verdict as Arm;
        let verdict = match &compared.verdict {
            Verdict::InSync => Arm::InSync(UNIT),
            Verdict::Behind { changes, ended, stubs } => Arm::Behind(pb::Behind {
                changes: encode_all(changes),
                ended: encode_all(ended),
                stubs: encode_all(stubs),
            }),
            Verdict::Diverged(differences) => Arm::Diverged(pb::Differences {
                unexpected: encode_all(&differences.unexpected),
                missing: raws(&differences.missing),
                digest: differences
                    .digest
                    .map(|(set_version, digest)| pb::OtherDigest { set_version, digest: raw(&digest) }),
            }),
        };
        Self { account: Some(compared.account.as_ref().into()), verdict: Some(verdict) }
    }
}

impl TryFrom<pb::ReconcileAnswer> for Comparison {
    type Error = Malformed;
    fn try_from(answer: pb::ReconcileAnswer) -> Result<Self, Malformed> {
        use pb::reconcile_answer::Verdict as Arm;
        let verdict = match required(answer.verdict, "verdict on a view")? {
            Arm::InSync(_) => Verdict::InSync,
            Arm::Behind(behind) => Verdict::Behind {
                changes: decode_all(behind.changes)?,
                ended: decode_all(behind.ended)?,
                stubs: decode_all(behind.stubs)?,
            },
            Arm::Diverged(differences) => Verdict::Diverged(Differences {
                unexpected: decode_all(differences.unexpected)?,
                missing: ids(&differences.missing)?,
                digest: differences.digest.map(|d| Ok((d.set_version, id(&d.digest)?))).transpose()?,
            }),
        };
        Ok(Self { account: Arc::new(decode_required(answer.account, "account of a verdict")?), verdict })
    }
}

impl From<&UnexpectedSession> for pb::Unexpected {
    fn from(unexpected: &UnexpectedSession) -> Self {
        use pb::unexpected::Standing as Arm;
        let status = match &unexpected.state {
            StoredState::Ended(tombstone) => Arm::Ended(tombstone.as_ref().into()),
            StoredState::EndedBefore(stub) => Arm::EndedBefore(stub.into()),
            StoredState::OtherSeq(seq) => Arm::OtherSeq(*seq),
            StoredState::Unknown => Arm::Unknown(UNIT),
        };
        Self { session: raw(&unexpected.session), seq: unexpected.seq, standing: Some(status) }
    }
}

impl TryFrom<pb::Unexpected> for UnexpectedSession {
    type Error = Malformed;
    fn try_from(unexpected: pb::Unexpected) -> Result<Self, Malformed> {
        use pb::unexpected::Standing as Arm;
        let status = match required(unexpected.standing, "status of a session")? {
            Arm::Ended(tombstone) => StoredState::Ended(Box::new(tombstone.try_into()?)),
            Arm::EndedBefore(stub) => StoredState::EndedBefore(stub.try_into()?),
            Arm::OtherSeq(seq) => StoredState::OtherSeq(seq),
            Arm::Unknown(_) => StoredState::Unknown,
        };
        Ok(Self { session: id(&unexpected.session)?, seq: unexpected.seq, state: status })
    }
}
