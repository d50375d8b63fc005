//! Submissions, queries and their results, as forwarded between nodes.

use std::sync::Arc;

use bytes::Bytes;
use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::outcome::CommitResult;
use kindred_core::state_machine::query::{Answer, Query, SessionStatus, SessionStatusSummary, TicketAnswer};

use super::account::{handoff, reconcile, revocations, suspension};
use super::cluster::recovery;
use super::convert::{
    UNIT, account, decode_all, decode_required, encode_all, id, optional_id, raw, raw_account, required, struct_codec,
};
use super::reply::{reply_from_proto, reply_to_proto};
use super::{Malformed, QueryResult};
use crate::proto::shard::v1 as pb;

impl From<&DeviceProof> for pb::DeviceProof {
    fn from(proof: &DeviceProof) -> Self {
        Self {
            account: proof.account.as_ref().map(raw_account),
            session: proof.session.as_ref().map(raw),
            request: raw(&proof.request),
            auth_epoch: proof.auth_epoch,
            nonce: Bytes::copy_from_slice(&proof.nonce),
            signature: raw(&proof.signature),
        }
    }
}

impl TryFrom<pb::DeviceProof> for DeviceProof {
    type Error = Malformed;
    fn try_from(proof: pb::DeviceProof) -> Result<Self, Malformed> {
        Ok(Self {
            account: proof.account.as_ref().map(account).transpose()?,
            session: optional_id(proof.session.as_ref())?,
            request: id(&proof.request)?,
            auth_epoch: proof.auth_epoch,
            nonce: proof.nonce.into(),
            signature: id(&proof.signature)?,
        })
    }
}

impl From<&Submission> for pb::Submission {
    fn from(submission: &Submission) -> Self {
        Self {
            envelope: Some((&submission.invocation).into()),
            proof: submission.proof.as_ref().map(Into::into),
            possession: submission.possession.as_ref().map(Into::into),
            reference: submission.reference.as_deref().map(Bytes::copy_from_slice),
            propose_within_ms: submission.propose_within_ms,
        }
    }
}

impl TryFrom<pb::Submission> for Submission {
    type Error = Malformed;
    fn try_from(submission: pb::Submission) -> Result<Self, Malformed> {
        Ok(Self {
            invocation: decode_required(submission.envelope, "envelope of a submission")?,
            proof: submission.proof.map(TryInto::try_into).transpose()?,
            possession: submission.possession.map(TryInto::try_into).transpose()?,
            reference: submission.reference.map(Into::into),
            propose_within_ms: submission.propose_within_ms,
        })
    }
}

struct_codec! {
    CommitResult = pb::Committed {
        shard: optional_shard, reply: with(reply_to_proto, reply_from_proto), log_index, shard_time_ms, nonce: bytes
    }
}

impl From<&Query> for pb::Query {
    fn from(query: &Query) -> Self {
        use pb::query::Query as Arm;
        let query = match query {
            Query::Account(account) => Arm::Account(raw_account(account)),
            Query::Session(account, session) => {
                Arm::Session(pb::SessionQuery { account: raw_account(account), session: raw(session) })
            }
            Query::Sessions(sessions) => {
                Arm::Sessions(pb::SessionsQuery { sessions: sessions.iter().map(session_query_to_proto).collect() })
            }
            Query::SessionByKey(account, key) => {
                Arm::SessionByKey(pb::SessionByKeyQuery { account: raw_account(account), device_key: raw(key) })
            }
            Query::Changes(account, from) => {
                Arm::Changes(pb::ChangesQuery { account: raw_account(account), from: *from })
            }
            Query::Ticket(ticket) => Arm::Ticket(raw(ticket)),
            Query::Directory(account) => Arm::Directory(raw_account(account)),
            Query::Outcome(account, ticket) => {
                Arm::Outcome(pb::OutcomeQuery { account: raw_account(account), ticket: raw(ticket) })
            }
            Query::Nonce(shard, nonce) => {
                Arm::Nonce(pb::NonceQuery { shard: shard.0, nonce: Bytes::copy_from_slice(nonce) })
            }
            Query::Code(account) => Arm::Code(raw_account(account)),
            Query::CodeIndex(account, digest) => {
                Arm::CodeIndex(pb::CodeIndexQuery { account: raw_account(account), digest: raw(digest) })
            }
            Query::Export(after) => Arm::Export(pb::ExportQuery { after: after.as_ref().map(raw_account) }),
            Query::Reconcile(account, view) => Arm::Reconcile(reconcile::query_to_proto(account, view)),
            Query::ListAccounts(selection) => Arm::ListAccounts(selection.into()),
            Query::RegionKeys => Arm::RegionKeys(UNIT),
            Query::Revoked(after) => Arm::Revoked(*after),
            Query::Registry => Arm::Registry(UNIT),
            Query::Handoffs(account, selector) => Arm::Handoffs(handoff::query_to_proto(account, selector)),
            Query::HasReply(account, request) => {
                Arm::HasReply(pb::HasReplyQuery { account: raw_account(account), request: raw(request) })
            }
            Query::Map => Arm::ShardMap(UNIT),
            Query::FindSessions(after, sessions) => {
                Arm::Holders(recovery::holders_query_to_proto(after.as_ref(), sessions))
            }
            Query::Suspensions(account) => Arm::Suspensions(raw_account(account)),
            Query::Sign { key, encrypted, message } => Arm::Sign(pb::SignQuery {
                key: raw(key),
                sealed: Bytes::copy_from_slice(encrypted),
                message: Bytes::copy_from_slice(message),
            }),
        };
        Self { query: Some(query) }
    }
}

impl TryFrom<pb::Query> for Query {
    type Error = Malformed;
    fn try_from(query: pb::Query) -> Result<Self, Malformed> {
        use pb::query::Query as Arm;
        Ok(match required(query.query, "variant of a query")? {
            Arm::Account(bytes) => Self::Account(account(&bytes)?),
            Arm::Session(q) => Self::Session(account(&q.account)?, id(&q.session)?),
            Arm::Sessions(q) => Self::Sessions(session_queries_from_proto(&q.sessions)?),
            Arm::SessionByKey(q) => Self::SessionByKey(account(&q.account)?, id(&q.device_key)?),
            Arm::Changes(q) => Self::Changes(account(&q.account)?, q.from),
            Arm::Ticket(bytes) => Self::Ticket(id(&bytes)?),
            Arm::Directory(bytes) => Self::Directory(account(&bytes)?),
            Arm::Outcome(q) => Self::Outcome(account(&q.account)?, id(&q.ticket)?),
            Arm::Nonce(q) => Self::Nonce(ShardId(q.shard), q.nonce.into()),
            Arm::CodeIndex(q) => Self::CodeIndex(account(&q.account)?, id(&q.digest)?),
            Arm::Code(bytes) => Self::Code(account(&bytes)?),
            Arm::Export(query) => Self::Export(query.after.as_ref().map(account).transpose()?),
            Arm::ListAccounts(selection) => Self::ListAccounts(selection.try_into()?),
            Arm::RegionKeys(_) => Self::RegionKeys,
            Arm::Revoked(after) => Self::Revoked(after),
            Arm::Registry(_) => Self::Registry,
            Arm::Handoffs(query) => handoff::query_from_proto(query)?,
            Arm::HasReply(q) => Self::HasReply(account(&q.account)?, id(&q.request)?),
            Arm::ShardMap(_) => Self::Map,
            Arm::Holders(query) => {
                let (after, sessions) = recovery::holders_query_from_proto(&query)?;
                Self::FindSessions(after, sessions)
            }
            Arm::Suspensions(bytes) => Self::Suspensions(account(&bytes)?),
            Arm::Sign(q) => Self::Sign { key: id(&q.key)?, encrypted: q.sealed.into(), message: q.message.into() },
            Arm::Reconcile(query) => {
                let (account, view) = reconcile::query_from_proto(query)?;
                Self::Reconcile(account, view)
            }
        })
    }
}

impl From<&Answer> for pb::Answer {
    fn from(answer: &Answer) -> Self {
        use pb::answer::Answer as Arm;
        let answer = match answer {
            Answer::Account(account) => Arm::Account(pb::AccountAnswer { account: account.as_deref().map(Into::into) }),
            Answer::Session { status, set_version } => {
                Arm::Session(pb::SessionAnswer { status: Some(status.into()), set_version: *set_version })
            }
            Answer::Sessions(answers) => {
                Arm::Sessions(pb::SessionsAnswer { answers: answers.iter().map(summary_to_proto).collect() })
            }
            Answer::Changes { account, changes } => Arm::Changes(pb::ChangesAnswer {
                account: account.as_deref().map(Into::into),
                changes: encode_all(changes),
            }),
            Answer::Ticket(ticket) => Arm::Ticket(ticket.as_deref().map(Into::into).unwrap_or_default()),
            Answer::Directory(entry) => Arm::Directory(pb::DirectoryAnswer { entry: entry.as_ref().map(Into::into) }),
            Answer::Outcome(outcome) => Arm::Outcome(pb::OutcomeAnswer { outcome: outcome.as_ref().map(Into::into) }),
            Answer::Export(page) => Arm::Export(page.as_ref().into()),
            Answer::Reconcile(compared) => Arm::Reconcile(compared.as_deref().map(Into::into).unwrap_or_default()),
            Answer::ListAccounts(page) => Arm::ListAccounts(page.as_ref().into()),
            Answer::RegionKeys(keys) => Arm::RegionKeys(keys.into()),
            Answer::Revoked { last, last_status_index, entries } => {
                Arm::Revoked(revocations::answer_to_proto((*last, *last_status_index), entries))
            }
            Answer::Registry(registry) => Arm::Registry(registry.into()),
            Answer::FindSessions { found, last } => {
                Arm::Holders(recovery::holders_answer_to_proto(found, last.as_ref()))
            }
            Answer::Suspensions(all) => Arm::Suspensions(suspension::list_to_proto(all)),
            Answer::Deleted(deletion) => Arm::Deleted(deletion.into()),
            Answer::Redirect(redirect) => Arm::Elsewhere(redirect.into()),
            Answer::Map(Some(map)) => Arm::ShardMap(map.as_ref().into()),
            Answer::Map(None) => Arm::NoMap(UNIT),
            Answer::Handoffs(found) => Arm::Handoffs(found.as_ref().into()),
            Answer::HasReply(is_stored) => Arm::HasReply(*is_stored),
            Answer::WrongShard => Arm::WrongShard(UNIT),
            Answer::Nonce { is_fresh, next } => {
                Arm::Nonce(pb::NonceAnswer { is_fresh: *is_fresh, next: Bytes::copy_from_slice(next) })
            }
            Answer::Code(code) => Arm::Code(code.as_deref().map(Into::into).unwrap_or_default()),
            Answer::CodeIndex(ticket) => Arm::CodeIndex(pb::CodeIndexAnswer { ticket: ticket.as_ref().map(raw) }),
            Answer::Signed(signature) => {
                Arm::Signed(pb::SignAnswer { signature: signature.as_ref().map(raw).unwrap_or_default() })
            }
        };
        Self { answer: Some(answer) }
    }
}

impl TryFrom<pb::Answer> for Answer {
    type Error = Malformed;
    fn try_from(answer: pb::Answer) -> Result<Self, Malformed> {
        use pb::answer::Answer as Arm;
        Ok(match required(answer.answer, "variant of an answer")? {
            Arm::Account(a) => Self::Account(shared(a.account)?),
            Arm::Session(a) => {
                Self::Session { status: decode_required(a.status, "status of a session")?, set_version: a.set_version }
            }
            Arm::Sessions(a) => {
                Self::Sessions(a.answers.into_iter().map(summary_from_proto).collect::<Result<_, _>>()?)
            }
            Arm::Changes(a) => Self::Changes { account: shared(a.account)?, changes: decode_all(a.changes)? },
            Arm::Ticket(pb::TicketAnswer { ticket: None, .. }) => Self::Ticket(None),
            Arm::Ticket(a) => Self::Ticket(Some(Box::new(a.try_into()?))),
            Arm::Directory(a) => Self::Directory(a.entry.map(TryInto::try_into).transpose()?),
            Arm::Outcome(a) => Self::Outcome(a.outcome.map(TryInto::try_into).transpose()?),
            Arm::Export(page) => Self::Export(Box::new(page.try_into()?)),
            Arm::Reconcile(pb::ReconcileAnswer { account: None, .. }) => Self::Reconcile(None),
            Arm::Reconcile(compared) => Self::Reconcile(Some(Box::new(compared.try_into()?))),
            Arm::ListAccounts(page) => Self::ListAccounts(Box::new(page.try_into()?)),
            Arm::RegionKeys(keys) => Self::RegionKeys(keys.try_into()?),
            Arm::Revoked(a) => Self::Revoked {
                last: a.last,
                last_status_index: a.places,
                entries: revocations::entries_from_proto(a.entries)?,
            },
            Arm::Registry(registry) => Self::Registry(registry.try_into()?),
            Arm::Holders(answer) => recovery::holders_answer_from_proto(&answer)?,
            Arm::Suspensions(all) => Self::Suspensions(suspension::list_from_proto(all)?),
            Arm::Deleted(deletion) => Self::Deleted(deletion.into()),
            Arm::Elsewhere(redirect) => Self::Redirect(redirect.try_into()?),
            Arm::ShardMap(map) => Self::Map(Some(map.try_into()?)),
            Arm::NoMap(_) => Self::Map(None),
            Arm::Handoffs(found) => Self::Handoffs(Box::new(found.try_into()?)),
            Arm::HasReply(is_stored) => Self::HasReply(is_stored),
            Arm::WrongShard(_) => Self::WrongShard,
            Arm::Nonce(a) => Self::Nonce { is_fresh: a.is_fresh, next: a.next.into() },
            Arm::Code(pb::CodeAnswer { ticket: None, .. }) => Self::Code(None),
            Arm::Code(a) => Self::Code(Some(Box::new(a.try_into()?))),
            Arm::CodeIndex(a) => Self::CodeIndex(optional_id(a.ticket.as_ref())?),
            Arm::Signed(a) if a.signature.is_empty() => Self::Signed(None),
            Arm::Signed(a) => Self::Signed(Some(id(&a.signature)?)),
        })
    }
}

fn shared<M, T: TryFrom<M, Error = Malformed>>(message: Option<M>) -> Result<Option<Arc<T>>, Malformed> {
    message.map(|message| message.try_into().map(Arc::new)).transpose()
}

impl From<&SessionStatus> for pb::session_answer::Status {
    fn from(status: &SessionStatus) -> Self {
        match status {
            SessionStatus::Active(session) => Self::Active(session.as_ref().into()),
            SessionStatus::Ended(tombstone) => Self::Ended(tombstone.as_ref().into()),
            SessionStatus::Unknown => Self::Unknown(UNIT),
            SessionStatus::Suspended { session, since_ms } => {
                Self::Suspended(pb::Suspended { session: Some(session.as_ref().into()), since_ms: *since_ms })
            }
            SessionStatus::Stub(stub) => Self::Stub(stub.into()),
        }
    }
}

impl TryFrom<pb::session_answer::Status> for SessionStatus {
    type Error = Malformed;
    fn try_from(status: pb::session_answer::Status) -> Result<Self, Malformed> {
        use pb::session_answer::Status;
        Ok(match status {
            Status::Active(session) => Self::Active(session.try_into()?),
            Status::Ended(tombstone) => Self::Ended(Box::new(tombstone.try_into()?)),
            Status::Unknown(_) => Self::Unknown,
            #[cfg(kindred_mutants)]
            Status::Suspended(s) if kindred_core::mutants::is("suspended-read-as-ended") => {
                let session: kindred_core::model::Session = decode_required(s.session, "session of a suspension")?;
                let reason = kindred_core::model::EndReason::AdminRevoked;
                let (seq, log_index, status_index) = (session.seq, 1, session.status_index);
                Self::Stub(kindred_core::model::Stub { session: session.id, seq, reason, log_index, status_index })
            }
            Status::Suspended(s) => Self::Suspended {
                session: decode_required(s.session, "session of a suspension")?,
                since_ms: s.since_ms,
            },
            Status::Stub(stub) => Self::Stub(stub.try_into()?),
        })
    }
}

fn session_query_to_proto((account, session): &(AccountId, SessionId)) -> pb::SessionQuery {
    pb::SessionQuery { account: raw_account(account), session: raw(session) }
}

fn session_queries_from_proto(sessions: &[pb::SessionQuery]) -> Result<Vec<(AccountId, SessionId)>, Malformed> {
    if sessions.len() > SESSIONS_PER_QUERY_MAX {
        return Err(Malformed("number of sessions in a query"));
    }
    sessions.iter().map(|one| Ok((account(&one.account)?, id(&one.session)?))).collect()
}

fn summary_to_proto((summary, set_version): &(SessionStatusSummary, Option<u64>)) -> pb::BriefAnswer {
    use pb::brief_answer::Status;
    let status = match summary {
        SessionStatusSummary::Active { .. } => Status::Active(UNIT),
        SessionStatusSummary::Ended(tombstone) => Status::Ended(tombstone.as_ref().into()),
        SessionStatusSummary::Unknown => Status::Unknown(UNIT),
        SessionStatusSummary::Suspended { since_ms } => Status::SuspendedSinceMs(*since_ms),
        SessionStatusSummary::Stub(stub) => Status::Stub(stub.into()),
    };
    let connection = if let SessionStatusSummary::Active { connection } = summary { *connection } else { 0 };
    pb::BriefAnswer { status: Some(status), set_version: *set_version, connection }
}

fn summary_from_proto(answer: pb::BriefAnswer) -> Result<(SessionStatusSummary, Option<u64>), Malformed> {
    use pb::brief_answer::Status;
    let summary = match required(answer.status, "status of a session")? {
        Status::Active(_) => SessionStatusSummary::Active { connection: answer.connection },
        Status::Ended(tombstone) => SessionStatusSummary::Ended(Box::new(tombstone.try_into()?)),
        Status::Unknown(_) => SessionStatusSummary::Unknown,
        Status::SuspendedSinceMs(since_ms) => SessionStatusSummary::Suspended { since_ms },
        Status::Stub(stub) => SessionStatusSummary::Stub(stub.try_into()?),
    };
    Ok((summary, answer.set_version))
}

impl From<&TicketAnswer> for pb::TicketAnswer {
    fn from(answer: &TicketAnswer) -> Self {
        Self {
            ticket: Some(answer.ticket.as_ref().into()),
            reference: Bytes::copy_from_slice(&answer.reference),
            reference_ttl_ms: answer.reference_ttl_ms,
            ticket_ttl_ms: answer.ticket_ttl_ms,
            watch_secret: raw(&answer.watch_secret),
            keyless: answer.is_keyless,
        }
    }
}

impl TryFrom<pb::TicketAnswer> for TicketAnswer {
    type Error = Malformed;
    fn try_from(answer: pb::TicketAnswer) -> Result<Self, Malformed> {
        Ok(Self {
            ticket: Arc::new(decode_required(answer.ticket, "ticket of an answer")?),
            reference: answer.reference.into(),
            reference_ttl_ms: answer.reference_ttl_ms,
            ticket_ttl_ms: answer.ticket_ttl_ms,
            watch_secret: id(&answer.watch_secret)?,
            is_keyless: answer.keyless,
        })
    }
}

struct_codec! { QueryResult = pb::Observed { answer: required("answer"), age_ms, shard_time_ms, applied_index } }
