//! `ValidateStream`: validates batches of sessions with one query per shard. The verdicts are those of `Validate`.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::stream::BoxStream;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_admission::LowPriorityQueue;
use kindred_core::id::{AccountId, SessionId, ShardId};
use kindred_core::limits::SESSIONS_PER_QUERY_MAX;
use kindred_core::state_machine::query::{Answer, Query, SessionStatusSummary};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;
use tonic::{Status, Streaming};

use super::validate::{Freshness, Validator, build_reply, consistency, min_version};
use crate::activity::ActivityReporter;
use crate::request::reply::{invalid, undetermined};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;
use crate::suspensions::Suspensions;

/// Batches in flight per stream. At the limit, the next one is not read until the oldest is answered.
const BATCH_CONCURRENCY: usize = 8;
/// Concurrency for the items of a batch that must be validated individually: tokens, and accounts with an unknown home
/// region.
const SINGLE_CONCURRENCY: usize = 16;

pub(crate) type ReplyStream = BoxStream<'static, Result<pb::ValidateStreamReply, Status>>;

/// A batch item with well-formed ids.
struct BatchItem {
    account: AccountId,
    session: SessionId,
    min_set_version: u64,
    min_position: Option<pb::ShardPosition>,
    /// Index in the batch.
    index: usize,
}

pub(super) struct BatchValidator {
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    suspensions: Arc<Suspensions>,
    activity: Arc<ActivityReporter>,
    validator: Validator,
    throttle: LowPriorityQueue,
}

impl BatchValidator {
    pub(super) fn new(shared: &Subsystems) -> Self {
        Self {
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            suspensions: shared.suspensions.clone(),
            activity: shared.activity.clone(),
            validator: Validator::new(shared),
            throttle: LowPriorityQueue::for_batches(),
        }
    }

    /// Answers each batch in order. An invalid batch ends the stream.
    pub(super) fn replies(self: Arc<Self>, messages: Streaming<pb::ValidateStreamRequest>) -> ReplyStream {
        let result = messages.map_ok(move |message| {
            let batches = self.clone();
            async move { batches.validate_batch(message).await.map_err(Status::from) }
        });
        result.try_buffered(BATCH_CONCURRENCY).boxed()
    }

    async fn validate_batch(&self, message: pb::ValidateStreamRequest) -> Result<pb::ValidateStreamReply, Failure> {
        let level = consistency(message.level)?;
        let questions = &message.questions;
        if questions.is_empty() || questions.len() > SESSIONS_PER_QUERY_MAX {
            return Err(invalid("questions"));
        }
        self.throttle.wait_turn().await;
        let mut replies = vec![malformed(); questions.len()];
        let mut by_shard = BTreeMap::<ShardId, Vec<BatchItem>>::new();
        let mut singles = Vec::new();
        let (tokens, ids): (Vec<_>, Vec<_>) =
            questions.iter().enumerate().partition(|(_, question)| !question.token.is_empty());
        let map = self.router.shards().map();
        let home = map.region(&message.home_region);
        let likely = |account: &AccountId| match home {
            Some(home) => map.account(home, account),
            None => self.accounts.likely_shard(account, &message.home_region),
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
        if !self.router.shards().shards_with_suspensions().is_empty() {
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
            async move { (item.index, self.suspensions.apply(&item.account, &item.session, reply).await) }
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
        let observed = self.router.query(shard, Query::Sessions(sessions), level).await;
        (shard, items, observed.map_err(Failure::from))
    }

    fn record_batch_activity(&self, shard: ShardId, items: &[BatchItem], observed: &Result<ReadResult, Failure>) {
        let Ok(ReadResult { answer: Answer::Sessions(answers), .. }) = observed else { return };
        let is_live = |summary: &SessionStatusSummary| {
            matches!(summary, SessionStatusSummary::Active { .. } | SessionStatusSummary::Suspended { .. })
        };
        let live = items.iter().zip(answers).filter(|(_, (summary, _))| is_live(summary));
        self.activity.record(shard, live.map(|(item, _)| (&item.account, &item.session)));
    }

    /// Validates one item as a unary call would, consulting the directory shard if necessary.
    async fn validate_single(&self, request: pb::ValidateRequest) -> pb::ValidateReply {
        self.throttle.wait_turn().await;
        match self.validator.verdict(request).await {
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

fn parse_item(index: usize, question: &pb::Question) -> Option<BatchItem> {
    let account = AccountId::new(&question.account)?;
    let session = SessionId::from_slice(&question.session)?;
    let min_set_version = question.min_set_version;
    let min_position = question.min_position;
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
                replies[item.index] = build_reply(shard, read, summary, None, set_version, min_set_version);
            }
            None => not_found.push(item),
        }
    }
    not_found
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
