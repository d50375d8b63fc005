//! Session validation: `Validate` and the batched `ValidateStream`.
//!
//! **Invariant:** SIGNED_OUT comes only from a committed tombstone or its stub (I9). An unreachable shard, an unknown
//! session and a lagging replica all give UNDETERMINED.

use std::collections::BTreeMap;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_core::model::Session;
use kindred_core::state_machine::query::{Answer, Query, SessionStatus, SessionStatusSummary};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::{Failure, RETRY_AFTER_MS};
use tonic::{Status, Streaming};

use crate::context::{ServiceContext, invalid};

/// Batches in flight per stream. At the limit, the next one is not read until the oldest is answered.
const BATCH_CONCURRENCY: usize = 8;
/// Concurrency for the items of a batch that must be validated individually: tokens, and accounts with an unknown home
/// region.
const SINGLE_CONCURRENCY: usize = 16;

pub(crate) type ReplyStream = BoxStream<'static, Result<pb::ValidateStreamReply, Status>>;

/// Answers each batch in order. An invalid batch ends the stream.
pub(crate) fn replies(ctx: ServiceContext, messages: Streaming<pb::ValidateStreamRequest>) -> ReplyStream {
    let result = messages.map_ok(move |message| {
        let ctx = ctx.clone();
        async move { ctx.validate_batch(message).await.map_err(Status::from) }
    });
    result.try_buffered(BATCH_CONCURRENCY).boxed()
}

/// A batch item with well-formed ids.
struct BatchItem {
    account: AccountId,
    session: SessionId,
    min_set_version: u64,
    min_position: Option<pb::ShardPosition>,
    /// Index in the batch.
    index: usize,
}

impl ServiceContext {
    /// Validates a session, by token or by ids. Fails only for a malformed request; every other outcome is a verdict.
    pub(crate) async fn verdict(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        match request.token.is_empty() {
            true => self.verdict_by_ids(request).await,
            false => Box::pin(self.verdict_by_token(request)).await,
        }
    }

    pub(crate) async fn verdict_by_ids(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let session = convert::session_id(&request.session, "session")?;
        if self.shards().shards_with_suspensions().is_empty() {
            return self.home_verdict((&account, session), &request).await;
        }
        let home = self.home_verdict((&account, session), &request);
        Box::pin(self.verdict_or_suspended((&account, &session), home)).await
    }

    async fn home_verdict(
        &self,
        (account, session): (&AccountId, SessionId),
        request: &pb::ValidateRequest,
    ) -> Result<pb::ValidateReply, Failure> {
        let level = consistency(request.level)?;
        let query = Query::Session(account.clone(), session);
        let mut answer = self.query_account(account, &request.home_region, query.clone(), level).await;
        let other_region = match &answer {
            Ok((home, _)) if level == Consistency::Local => {
                self.region_of_position(account, *home, request.min_position)
            }
            _ => None,
        };
        if let Some(other_region) = other_region {
            answer = self.query_account(account, &other_region, query.clone(), level).await;
        }
        // After a slot migration, a position in the other shard says nothing about this replica's progress, so read
        // linearizably.
        if let (Consistency::Local, Ok((home, seen)), Some(min)) = (level, &answer, request.min_position)
            && min.shard != seen.shard.0
            && self.shards().map().home(ShardId(min.shard)).is_none_or(|of| of == *home)
        {
            answer = self.query_account(account, "", query, Consistency::Linearizable).await;
        }
        let (_, observed) = match answer {
            Ok(result) => result,
            #[cfg(kindred_mutants)]
            Err(_) if kindred_core::mutants::is("failure-is-signed-out") => {
                return Ok(mutant_signed_out());
            }
            Err(failure) => return Ok(undetermined(failure.reason, failure.retry_after_ms)),
        };
        let Answer::Session { status, set_version } = &observed.answer else {
            return Ok(undetermined(Reason::ShardUnavailable, None));
        };
        #[cfg(kindred_mutants)]
        if *status == SessionStatus::Unknown && kindred_core::mutants::is("unknown-is-signed-out") {
            return Ok(mutant_signed_out());
        }
        let shard = observed.shard;
        let read = Freshness::from(&observed);
        let min_set_version = min_version(shard, read, request.min_position, request.min_set_version);
        let (summary, record) = split_status(status);
        // A session of a locked account still counts as active.
        record.into_iter().for_each(|record| self.record_session_activity(shard, account, record));
        Ok(build_reply((shard, read), summary, record, *set_version, min_set_version))
    }

    /// Returns the region of the shard in the caller's position `min`, if that shard could hold the account and the
    /// region is not `found`. A lagging replica in `found` may not know that the account has migrated there.
    fn region_of_position(
        &self,
        account: &AccountId,
        found: RegionIndex,
        min: Option<pb::ShardPosition>,
    ) -> Option<String> {
        let (min, map) = (min?, self.shards().map());
        let is_match = |home: &RegionIndex| map.account(*home, account).is_some_and(|shard| shard.0 == min.shard);
        let home = (0..).map(RegionIndex).take(map.regions.len()).find(is_match)?;
        (home != found).then(|| self.region_name(home))
    }

    async fn validate_batch(&self, message: pb::ValidateStreamRequest) -> Result<pb::ValidateStreamReply, Failure> {
        let level = consistency(message.level)?;
        let questions = &message.questions;
        if questions.is_empty() || questions.len() > SESSIONS_PER_QUERY_MAX {
            return Err(invalid("questions"));
        }
        self.bulk_throttle().wait_turn().await;
        let mut replies = vec![malformed(); questions.len()];
        let (mut by_shard, mut singles) = (BTreeMap::<ShardId, Vec<BatchItem>>::new(), Vec::new());
        let (tokens, ids): (Vec<_>, Vec<_>) =
            questions.iter().enumerate().partition(|(_, question)| !question.token.is_empty());
        let map = self.shards().map();
        let home = map.region(&message.home_region);
        let likely = |account: &AccountId| match home {
            Some(home) => map.account(home, account),
            None => self.likely_shard(account, &message.home_region),
        };
        for item in ids.into_iter().filter_map(|(index, question)| parse_item(index, question)) {
            let is_other_shard = |shard: &ShardId| item.min_position.is_some_and(|min| min.shard != shard.0);
            match likely(&item.account).filter(|shard| level == Consistency::Linearizable || !is_other_shard(shard)) {
                Some(shard) => by_shard.entry(shard).or_default().push(item),
                None => singles.push(item),
            }
        }
        let queries = by_shard.into_iter().map(|(shard, items)| self.query_batch(shard, items, level));
        for (shard, items, observed) in futures::future::join_all(queries).await {
            self.record_batch_activity(shard, &items, &observed);
            singles.extend(fill_replies(&mut replies, shard, items, observed));
        }
        if !self.shards().shards_with_suspensions().is_empty() {
            self.apply_suspensions(questions, &mut replies).await;
        }
        let mut individual: Vec<_> = singles.iter().map(|item| (item.index, item.request())).collect();
        individual.extend(tokens.into_iter().map(|(index, question)| (index, token_request(question))));
        let individual = individual.into_iter().map(|(index, request)| async move {
            (index, self.validate_single(pb::ValidateRequest { level: message.level, ..request }).await)
        });
        let mut individual = stream::iter(individual).buffer_unordered(SINGLE_CONCURRENCY);
        while let Some((index, reply)) = individual.next().await {
            replies[index] = reply;
        }
        Ok(pb::ValidateStreamReply { batch: message.batch, replies })
    }

    /// Applies suspensions to the batched replies. Items validated individually get their own check.
    async fn apply_suspensions(&self, questions: &[pb::Question], replies: &mut [pb::ValidateReply]) {
        let items = questions.iter().enumerate().filter(|(_, question)| question.token.is_empty());
        // Run concurrently, so that an unresponsive shard costs only one timeout.
        let checks = items.filter_map(|(index, question)| parse_item(index, question)).map(|item| {
            let reply = std::mem::take(&mut replies[item.index]);
            async move { (item.index, self.apply_suspension((&item.account, &item.session), reply).await) }
        });
        for (index, reply) in futures::future::join_all(checks).await {
            replies[index] = without_record(reply);
        }
    }

    async fn query_batch(
        &self,
        shard: ShardId,
        items: Vec<BatchItem>,
        level: Consistency,
    ) -> (ShardId, Vec<BatchItem>, Result<ReadResult, Failure>) {
        let sessions = items.iter().map(|item| (item.account.clone(), item.session)).collect();
        let observed = self.query(shard, Query::Sessions(sessions), level).await;
        (shard, items, observed.map_err(Failure::from))
    }

    fn record_batch_activity(&self, shard: ShardId, items: &[BatchItem], observed: &Result<ReadResult, Failure>) {
        let Ok(ReadResult { answer: Answer::Sessions(answers), .. }) = observed else { return };
        let is_live = |summary: &SessionStatusSummary| {
            matches!(summary, SessionStatusSummary::Active { .. } | SessionStatusSummary::Suspended { .. })
        };
        let live = items.iter().zip(answers).filter(|(_, (summary, _))| is_live(summary));
        self.record_activity(shard, live.map(|(item, _)| (&item.account, &item.session)));
    }

    /// Validates one item as a unary call would, consulting the directory shard if necessary.
    async fn validate_single(&self, request: pb::ValidateRequest) -> pb::ValidateReply {
        self.bulk_throttle().wait_turn().await;
        match self.verdict(request).await {
            Ok(reply) => without_record(reply),
            Err(failure) if failure.reason == Reason::InvalidRequest => malformed(),
            Err(failure) => undetermined(failure.reason, failure.retry_after_ms),
        }
    }
}

impl BatchItem {
    fn request(&self) -> pb::ValidateRequest {
        pb::ValidateRequest {
            account: convert::raw(self.account.as_bytes()),
            session: convert::raw(self.session.as_bytes()),
            min_set_version: self.min_set_version,
            min_position: self.min_position,
            ..pb::ValidateRequest::default()
        }
    }
}

fn token_request(question: &pb::Question) -> pb::ValidateRequest {
    pb::ValidateRequest {
        account: question.account.clone(),
        session: question.session.clone(),
        min_set_version: question.min_set_version,
        min_position: question.min_position,
        token: question.token.clone(),
        holder: question.holder.clone(),
        ..pb::ValidateRequest::default()
    }
}

#[derive(Clone, Copy)]
struct Freshness {
    age_ms: u64,
    shard_time_ms: u64,
    applied_index: u64,
}

impl From<&ReadResult> for Freshness {
    fn from(observed: &ReadResult) -> Self {
        let ReadResult { age_ms, shard_time_ms, applied_index, .. } = *observed;
        Self { age_ms, shard_time_ms, applied_index }
    }
}

/// The minimum `set_version` that the answer must have. If the read is behind `min` in the same shard, returns
/// `u64::MAX`, so that only a sign-out is conclusive.
fn min_version(shard: ShardId, read: Freshness, min: Option<pb::ShardPosition>, min_set_version: u64) -> u64 {
    let min = min.filter(|min| min.shard == shard.0).and_then(|min| min.position);
    let is_behind = min.is_some_and(|position| position.log_index > read.applied_index);
    if is_behind { u64::MAX } else { min_set_version }
}

pub(crate) fn consistency(level: i32) -> Result<Consistency, Failure> {
    match pb::Level::try_from(level) {
        Ok(pb::Level::Local) => Ok(Consistency::Local),
        Ok(pb::Level::Linearizable | pb::Level::Unspecified) => Ok(Consistency::Linearizable),
        Err(_) => Err(invalid("level")),
    }
}

fn parse_item(index: usize, question: &pb::Question) -> Option<BatchItem> {
    let account = AccountId::new(&question.account)?;
    let session = SessionId::from_slice(&question.session)?;
    let (min_set_version, min_position) = (question.min_set_version, question.min_position);
    Some(BatchItem { account, session, min_set_version, min_position, index })
}

/// Writes a shard's answers into `replies`. Returns the items whose accounts are not on that shard.
fn fill_replies(
    replies: &mut [pb::ValidateReply],
    shard: ShardId,
    items: Vec<BatchItem>,
    observed: Result<ReadResult, Failure>,
) -> Vec<BatchItem> {
    let read = observed.as_ref().map(Freshness::from).ok();
    let (read, answers) = match (read, observed.map(|observed| observed.answer)) {
        (Some(read), Ok(Answer::Sessions(answers))) if answers.len() == items.len() => (read, answers),
        (_, Ok(_)) => {
            items.iter().for_each(|item| replies[item.index] = undetermined(Reason::ShardUnavailable, None));
            return Vec::new();
        }
        (_, Err(failure)) => {
            let reply = undetermined(failure.reason, failure.retry_after_ms);
            items.iter().for_each(|item| replies[item.index] = reply.clone());
            return Vec::new();
        }
    };
    let mut not_found = Vec::new();
    for (item, (summary, set_version)) in items.into_iter().zip(answers) {
        match set_version {
            Some(_) => {
                let min_set_version = min_version(shard, read, item.min_position, item.min_set_version);
                replies[item.index] = build_reply((shard, read), summary, None, set_version, min_set_version);
            }
            None => not_found.push(item),
        }
    }
    not_found
}

fn split_status(status: &SessionStatus) -> (SessionStatusSummary, Option<&Session>) {
    match status {
        SessionStatus::Active(session) => {
            (SessionStatusSummary::Active { connection: session.connection_number() }, Some(session))
        }
        SessionStatus::Suspended { session, since_ms } => {
            (SessionStatusSummary::Suspended { since_ms: *since_ms }, Some(session))
        }
        SessionStatus::Ended(tombstone) => (SessionStatusSummary::Ended(tombstone.clone()), None),
        SessionStatus::Stub(stub) => (SessionStatusSummary::Stub(*stub), None),
        SessionStatus::Unknown => (SessionStatusSummary::Unknown, None),
    }
}

fn build_reply(
    (shard, read): (ShardId, Freshness),
    summary: SessionStatusSummary,
    record: Option<&Session>,
    set_version: Option<u64>,
    min_set_version: u64,
) -> pb::ValidateReply {
    let is_behind = set_version.is_none_or(|version| version < min_set_version);
    let session = record.map(|record| convert::session(record).into());
    let verdict = match summary {
        SessionStatusSummary::Ended(tombstone) => {
            Verdict::SignedOut(pb::SignedOut { tombstone: Some(convert::tombstone(&tombstone)) }.into())
        }
        SessionStatusSummary::Stub(stub) => {
            Verdict::SignedOut(pb::SignedOut { tombstone: Some(convert::stub(&stub)) }.into())
        }
        SessionStatusSummary::Active { connection } if !is_behind => Verdict::Valid(pb::Valid { session, connection }),
        SessionStatusSummary::Suspended { since_ms } if !is_behind => {
            let since_ms = read.shard_time_ms.saturating_sub(since_ms);
            Verdict::Suspended(pb::Suspended { since_ms, session, unlinked: false })
        }
        SessionStatusSummary::Active { .. } | SessionStatusSummary::Suspended { .. } => {
            no_verdict(Reason::ShardUnavailable, None)
        }
        SessionStatusSummary::Unknown if set_version.is_none() => no_verdict(Reason::AccountNotFound, None),
        SessionStatusSummary::Unknown => no_verdict(Reason::SessionUnknown, None),
    };
    pb::ValidateReply {
        verdict: Some(verdict),
        set_version: set_version.unwrap_or_default(),
        age_ms: read.age_ms,
        shard_time_ms: read.shard_time_ms,
        applied_index: read.applied_index,
        shard: shard.0,
        ..pb::ValidateReply::default()
    }
}

fn without_record(mut reply: pb::ValidateReply) -> pb::ValidateReply {
    match &mut reply.verdict {
        Some(Verdict::Valid(valid)) => valid.session = None,
        Some(Verdict::Suspended(suspended)) => suspended.session = None,
        _ => {}
    }
    reply
}

fn malformed() -> pb::ValidateReply {
    pb::ValidateReply { verdict: Some(Verdict::Malformed(pb::Malformed::default())), ..pb::ValidateReply::default() }
}

fn no_verdict(reason: Reason, retry_after_ms: Option<u64>) -> Verdict {
    let retry_after_ms = retry_after_ms.unwrap_or(RETRY_AFTER_MS);
    Verdict::Undetermined(pb::Undetermined { retry_after_ms, reason: reason.proto().into() })
}

#[cfg(kindred_mutants)]
pub(crate) fn mutant_signed_out() -> pb::ValidateReply {
    pb::ValidateReply { verdict: Some(Verdict::SignedOut(Box::default())), ..pb::ValidateReply::default() }
}

pub(crate) fn undetermined(reason: Reason, retry_after_ms: Option<u64>) -> pb::ValidateReply {
    pb::ValidateReply { verdict: Some(no_verdict(reason, retry_after_ms)), ..pb::ValidateReply::default() }
}
