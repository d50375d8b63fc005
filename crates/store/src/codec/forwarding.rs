//! Submissions, queries and their results, as forwarded between nodes.

use bytes::Bytes;
use kindred_core::account::event_log::EventsFrom::{After, Since};
use kindred_core::crypto::canonical::DeviceProof;
use kindred_core::id::{AccountId, Digest, SessionId, Signature, TicketId};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_core::migration::bundle::Bundle;
use kindred_core::migration::export::{ExportFilter, ExportPage};
use kindred_core::model::RevocationBatch;
use kindred_core::outcome::CommitResult;
use kindred_core::reconcile::{ClientView, Differences, Set, StoredState, UnexpectedSession, Verdict};
use kindred_core::state_machine::command::Submission;
use kindred_core::state_machine::query::handoffs::{HandoffsAnswer, Selector};
use kindred_core::state_machine::query::listing::{AccountPage, AccountSummary, Selection};
use kindred_core::state_machine::query::{
    Answer, CodeAnswer, Comparison, Query, SessionStatus, SessionStatusSummary, TicketAnswer,
};

use super::{Codec, Decoded, Malformed, QueryResult};
use crate::proto as pb;

struct_codec! {
    Submission = Submission { envelope, proof, possession, reference, propose_within_ms }
    DeviceProof = DeviceProof { account, session, request, auth_epoch, nonce, signature }
    CommitResult = Committed { reply, log_index, shard, shard_time_ms, nonce }
    QueryResult = Observed { answer, age_ms, shard_time_ms, applied_index }
}

oneof_codec! {
    Query = query::Query in Query(query), "variant of a query" {
        Account(account),
        Session(account, session) = SessionQuery,
        Sessions(sessions) = SessionsQuery,
        SessionByKey(account, device_key) = SessionByKeyQuery,
        Changes(account, from) = ChangesQuery,
        Ticket(ticket),
        Directory(account),
        Outcome(account, ticket) = OutcomeQuery,
        HasReply(account, request) = HasReplyQuery,
        Nonce(shard, nonce) = NonceQuery,
        Code(account),
        CodeIndex(account, digest) = CodeIndexQuery,
        UnboundCode(slot, digest) = UnboundCodeQuery,
        Export(after, filter) = ExportQuery,
        ExportHead(account),
        History(account, after) = HistoryQuery,
        ListAccounts(selection),
        Reconcile(account, ClientView { set_version, set }) = ReconcileQuery,
        RegionKeys,
        Revoked(after),
        Events(After(number)) as EventsAfter,
        Events(Since(wall_ms)) as EventsSince,
        Webhooks,
        HeldEvents(name, after) = HeldEventsQuery,
        Registry,
        FindSessions(after, sessions) as Holders = HoldersQuery,
        Suspensions(account),
        Handoffs(account, selector) = HandoffsQuery,
        Map as ShardMap,
        Sign { key, encrypted: sealed, message } = SignQuery,
    }
}

/// Refuses a query that names too many sessions.
pub(super) fn check_query_size(query: &pb::Query) -> Decoded<()> {
    let sessions = match &query.query {
        Some(pb::query::Query::Sessions(query)) => query.sessions.len(),
        Some(pb::query::Query::Holders(query)) => query.sessions.len(),
        _ => 0,
    };
    if sessions > SESSIONS_PER_QUERY_MAX { Err(Malformed("number of sessions in a query")) } else { Ok(()) }
}

oneof_codec! {
    Answer = answer::Answer in Answer(answer), "variant of an answer" {
        Account(account) = AccountAnswer,
        Session { status, set_version } = SessionAnswer,
        Sessions(answers) = SessionsAnswer,
        Changes { account, changes } = ChangesAnswer,
        Ticket(ticket),
        Directory(entry) = DirectoryAnswer,
        Outcome(outcome) = OutcomeAnswer,
        HasReply(is_stored),
        Deleted(deletion),
        Nonce { is_fresh, next } = NonceAnswer,
        Code(code),
        CodeIndex(ticket) = CodeIndexAnswer,
        Export(page),
        History(piece),
        ListAccounts(page),
        Reconcile(comparison),
        RegionKeys(keys),
        Revoked { last, last_status_index: places, entries } = RevokedAnswer,
        Events(page),
        Webhooks(all),
        HeldEvents(events) = HeldEventsAnswer,
        Registry(registry),
        FindSessions { found: held, last } as Holders = HoldersAnswer,
        Suspensions(all),
        Handoffs(found),
        Signed(signature) = SignAnswer,
        Redirect(redirect) as Elsewhere,
        Map(Some(map)) as ShardMap,
        Map(None) as NoMap,
        WrongShard,
    }
}

struct_codec! {
    (AccountId, SessionId) = SessionQuery(account, session)
    TicketAnswer = TicketAnswer {
        ticket, reference, reference_ttl_ms, ticket_ttl_ms, watch_secret, is_keyless: keyless
    }
    CodeAnswer = CodeAnswer { ticket, requester, age_ms, ttl_ms, state: standing }
    ExportPage = ExportAnswer { bundles, deleted, too_large, moved, revoked, passed, last }
    (AccountId, u64) = RevokedId(account, wall_ms)
    Vec<Bundle> = DeletedAccounts(bundles)
    AccountSummary = ListedAccount { id, name, sessions, companions, is_locked, is_moving }
    (u64, RevocationBatch) = RevokedEntry(log_index, revoked)
    HandoffsAnswer = HandoffsAnswer { account, handoffs, is_read_only, committed_ms }

    (SessionId, u64) = BelievedSession(session, seq)
    Comparison = ReconcileAnswer { account, verdict }
    Differences = Differences { unexpected, missing, digest }
    UnexpectedSession = Unexpected { session, seq, state: standing }
    (u64, Digest) = OtherDigest(set_version, digest)
}

required!(TicketId = Bytes);

/// Declares answers that are `None` if the named field is absent.
macro_rules! optional_answers {
    ($($type:ty = $message:ident.$field:ident),+) => {$(
        value_codec!(
            Option<Box<$type>> = pb::$message,
            |answer| answer.as_ref().map(Codec::to_proto).unwrap_or_default(),
            |answer, what| answer.$field.is_some().then(|| Codec::from_proto(answer, what)).transpose()
        );
    )+};
}

optional_answers!(
    TicketAnswer = TicketAnswer.ticket,
    CodeAnswer = CodeAnswer.ticket,
    Comparison = ReconcileAnswer.account
);

/// Declares optional values that are stored as no bytes if they are `None`.
macro_rules! empty_if_none {
    ($($type:ty),+) => {$(
        value_codec!(
            Option<$type> = Bytes,
            |value| value.as_ref().map(Codec::to_proto).unwrap_or_default(),
            |bytes, what| (!bytes.is_empty()).then(|| Codec::from_proto(bytes, what)).transpose()
        );
    )+};
}

empty_if_none!(Signature, AccountId);

// A listing always sends its optional ids, and reads an absent one like an empty one.
impl Codec<pb::ListAccountsQuery> for Selection {
    fn to_proto(&self) -> pb::ListAccountsQuery {
        let Self { prefix, after, limit } = self;
        pb::ListAccountsQuery { prefix: Some(prefix.to_proto()), after: Some(after.to_proto()), limit: *limit }
    }

    fn from_proto(query: pb::ListAccountsQuery, what: &'static str) -> Decoded<Self> {
        let prefix = Codec::from_proto(query.prefix.unwrap_or_default(), what)?;
        Ok(Self { prefix, after: Codec::from_proto(query.after.unwrap_or_default(), what)?, limit: query.limit })
    }
}

impl Codec<pb::ListAccountsAnswer> for AccountPage {
    fn to_proto(&self) -> pb::ListAccountsAnswer {
        let Self { accounts, next, owned } = self;
        to_message!(ListAccountsAnswer { next: Some(next.to_proto()) }, accounts, owned)
    }

    fn from_proto(page: pb::ListAccountsAnswer, what: &'static str) -> Decoded<Self> {
        let next = Codec::from_proto(page.next.unwrap_or_default(), what)?;
        Ok(from_message!(ListAccountsAnswer, page, Self { accounts, next, owned }, accounts, owned))
    }
}

oneof_codec! {
    ExportFilter = export_query::Filter, "filter of an export" {
        Idle,
        EndedSince(wall_ms),
    }
}

oneof_codec! {
    SessionStatus = session_answer::Status, "status of a session" {
        Active(session),
        Ended(tombstone),
        Unknown,
        Suspended { session, since_ms } = Suspended,
        Stub(stub),
    }
}

struct_codec! { (SessionStatusSummary, Option<u64>) = BriefAnswer(fields!(status, connection), set_version) }

impl Codec<(Option<pb::brief_answer::Status>, u64)> for SessionStatusSummary {
    fn to_proto(&self) -> (Option<pb::brief_answer::Status>, u64) {
        use pb::brief_answer::Status;
        match self {
            Self::Active { connection } => (Some(Status::Active(pb::Unit {})), *connection),
            Self::Ended(tombstone) => (Some(Status::Ended(tombstone.to_proto())), 0),
            Self::Unknown => (Some(Status::Unknown(pb::Unit {})), 0),
            Self::Suspended { since_ms } => (Some(Status::SuspendedSinceMs(*since_ms)), 0),
            Self::Stub(stub) => (Some(Status::Stub(stub.to_proto())), 0),
        }
    }

    fn from_proto((status, connection): (Option<pb::brief_answer::Status>, u64), what: &'static str) -> Decoded<Self> {
        use pb::brief_answer::Status;
        Ok(match status.ok_or(Malformed("status of a session"))? {
            Status::Active(_) => Self::Active { connection },
            Status::Ended(tombstone) => Self::Ended(Codec::from_proto(tombstone, what)?),
            Status::Unknown(_) => Self::Unknown,
            Status::SuspendedSinceMs(since_ms) => Self::Suspended { since_ms },
            Status::Stub(stub) => Self::Stub(Codec::from_proto(stub, what)?),
        })
    }
}

oneof_codec! {
    Selector = handoffs_query::Selector, "selector of a handoff query" {
        To(companion),
        OpenFor(session),
    }
}

oneof_codec! {
    Set = reconcile_query::Set, "set of a view" {
        Digest(digest),
        Sessions(sessions) = BelievedSessions,
    }
}

oneof_codec! {
    Verdict = reconcile_answer::Verdict, "verdict on a view" {
        InSync,
        Behind { changes, ended, stubs } = Behind,
        Diverged(differences),
    }
}

oneof_codec! {
    StoredState = unexpected::Standing, "status of a session" {
        Ended(tombstone),
        EndedBefore(stub),
        OtherSeq(seq),
        Unknown,
    }
}
