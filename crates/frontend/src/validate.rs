//! Session validation: `Validate` and the batched `ValidateStream`.
//!
//! **Invariant:** SIGNED_OUT comes only from a committed tombstone or its stub (I9). An unreachable shard, an unknown
//! session and a lagging replica all give UNDETERMINED.

use std::collections::BTreeMap;

use futures::stream::{self, BoxStream};
use futures::{StreamExt as _, TryStreamExt as _};
use kindred_core::command::{Answer, Brief, Query, SessionStatus};
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::limits::SESSIONS_ASKED_MAX;
use kindred_core::model::Session;
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, Observed};
use kindred_wire::status::{Failure, RETRY_AFTER_MS};
use tonic::{Status, Streaming};

use crate::front::{Front, invalid};

/// Batches in flight per stream. At the limit, the next one is not read until the oldest is answered.
const BATCHES_AT_ONCE: usize = 8;
/// Concurrency for the items of a batch that must be validated individually: tokens, and accounts with an unknown home
/// region.
const SINGLES_AT_ONCE: usize = 16;

pub(crate) type Replies = BoxStream<'static, Result<pb::ValidateStreamReply, Status>>;

/// Answers each batch in order. An invalid batch ends the stream.
pub(crate) fn replies(front: Front, messages: Streaming<pb::ValidateStreamRequest>) -> Replies {
    let answered = messages.map_ok(move |message| {
        let front = front.clone();
        async move { front.verdicts(message).await.map_err(Status::from) }
    });
    answered.try_buffered(BATCHES_AT_ONCE).boxed()
}

/// A batch item with well-formed ids.
struct Asked {
    account: AccountId,
    session: SessionId,
    min_set_version: u64,
    min_position: Option<pb::ShardPosition>,
    /// Index in the batch.
    at: usize,
}

impl Front {
    /// Fails only for a malformed request. Every other outcome is a verdict.
    pub(crate) async fn verdict(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        match request.token.is_empty() {
            true => self.verdict_of_ids(request).await,
            false => self.verdict_of_token(request).await,
        }
    }

    pub(crate) async fn verdict_of_ids(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let session = convert::session_id(&request.session, "session")?;
        let home = self.verdict_of_home((&account, session), request);
        self.verdict_or_suspended((&account, &session), home).await
    }

    async fn verdict_of_home(
        &self,
        (account, session): (&AccountId, SessionId),
        request: pb::ValidateRequest,
    ) -> Result<pb::ValidateReply, Failure> {
        let level = consistency(request.level)?;
        let query = Query::Session(account.clone(), session);
        let mut answer = self.query_account(account, &request.home_region, query.clone(), level).await;
        let later = match &answer {
            Ok((home, _)) if level == Consistency::Local => self.another_home(account, *home, request.min_position),
            _ => None,
        };
        if let Some(later) = later {
            answer = self.query_account(account, &later, query.clone(), level).await;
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
            Ok(answered) => answered,
            #[cfg(kindred_mutants)]
            Err(_) if kindred_core::mutants::is("failure-is-signed-out") => {
                return Ok(signed_out_by_mistake());
            }
            Err(failure) => return Ok(undetermined(failure.reason, failure.retry_after_ms)),
        };
        let Answer::Session { status, set_version } = &observed.answer else {
            return Ok(undetermined(Reason::ShardUnavailable, None));
        };
        #[cfg(kindred_mutants)]
        if *status == SessionStatus::Unknown && kindred_core::mutants::is("unknown-is-signed-out") {
            return Ok(signed_out_by_mistake());
        }
        let shard = observed.shard;
        let read = Read::from(&observed);
        let min_set_version = min_version(shard, read, request.min_position, request.min_set_version);
        let (brief, record) = split(status);
        // A session of a locked account still counts as active.
        record.into_iter().for_each(|record| self.saw_record(shard, account, record));
        Ok(told((shard, read), brief, record, *set_version, min_set_version))
    }

    /// Returns the region that `min` refers to, if the account could be there but was found in another. After a
    /// migration, a replica of the former home region may be unaware of it.
    fn another_home(&self, account: &AccountId, found: RegionIndex, min: Option<pb::ShardPosition>) -> Option<String> {
        let (min, map) = (min?, self.shards().map());
        let is_there = |home: &RegionIndex| map.account(*home, account).is_some_and(|shard| shard.0 == min.shard);
        let home = (0..).map(RegionIndex).take(map.regions.len()).find(is_there)?;
        (home != found).then(|| self.region_name(home))
    }

    async fn verdicts(&self, message: pb::ValidateStreamRequest) -> Result<pb::ValidateStreamReply, Failure> {
        let level = consistency(message.level)?;
        let questions = &message.questions;
        if questions.is_empty() || questions.len() > SESSIONS_ASKED_MAX {
            return Err(invalid("questions"));
        }
        self.bulk().pass().await;
        let mut replies = vec![malformed(); questions.len()];
        let (mut by_shard, mut singles) = (BTreeMap::<ShardId, Vec<Asked>>::new(), Vec::new());
        let (tokens, ids): (Vec<_>, Vec<_>) =
            questions.iter().enumerate().partition(|(_, question)| !question.token.is_empty());
        let map = self.shards().map();
        let home = map.region(&message.home_region);
        let likely = |account: &AccountId| match home {
            Some(home) => map.account(home, account),
            None => self.likely_shard(account, &message.home_region),
        };
        for asked in ids.into_iter().filter_map(|(at, question)| asked_by_ids(at, question)) {
            let is_of_another = |shard: &ShardId| asked.min_position.is_some_and(|min| min.shard != shard.0);
            match likely(&asked.account).filter(|shard| level == Consistency::Linearizable || !is_of_another(shard)) {
                Some(shard) => by_shard.entry(shard).or_default().push(asked),
                None => singles.push(asked),
            }
        }
        let asking = by_shard.into_iter().map(|(shard, asked)| self.ask(shard, asked, level));
        for (shard, asked, observed) in futures::future::join_all(asking).await {
            self.saw_all(shard, &asked, &observed);
            singles.extend(put(&mut replies, shard, asked, observed));
        }
        if !self.shards().suspending().is_empty() {
            self.suspend(questions, &mut replies).await;
        }
        let mut alone: Vec<_> = singles.iter().map(|asked| (asked.at, asked.request())).collect();
        alone.extend(tokens.into_iter().map(|(at, question)| (at, by_token(question))));
        let alone = alone.into_iter().map(|(at, request)| async move {
            (at, self.alone(pb::ValidateRequest { level: message.level, ..request }).await)
        });
        let mut alone = stream::iter(alone).buffer_unordered(SINGLES_AT_ONCE);
        while let Some((at, reply)) = alone.next().await {
            replies[at] = reply;
        }
        Ok(pb::ValidateStreamReply { batch: message.batch, replies })
    }

    /// Applies suspensions to the batched replies. Items validated individually get their own check.
    async fn suspend(&self, questions: &[pb::Question], replies: &mut [pb::ValidateReply]) {
        let asked = questions.iter().enumerate().filter(|(_, question)| question.token.is_empty());
        // Run concurrently, so that an unresponsive shard costs only one timeout.
        let looked = asked.filter_map(|(at, question)| asked_by_ids(at, question)).map(|asked| {
            let reply = std::mem::take(&mut replies[asked.at]);
            async move { (asked.at, self.unless_suspended((&asked.account, &asked.session), reply).await) }
        });
        for (at, reply) in futures::future::join_all(looked).await {
            replies[at] = without_record(reply);
        }
    }

    async fn ask(
        &self,
        shard: ShardId,
        asked: Vec<Asked>,
        level: Consistency,
    ) -> (ShardId, Vec<Asked>, Result<Observed, Failure>) {
        let sessions = asked.iter().map(|asked| (asked.account.clone(), asked.session)).collect();
        let observed = self.query(shard, Query::Sessions(sessions), level).await;
        (shard, asked, observed.map_err(Failure::from))
    }

    fn saw_all(&self, shard: ShardId, asked: &[Asked], observed: &Result<Observed, Failure>) {
        let Ok(Observed { answer: Answer::Sessions(answers), .. }) = observed else { return };
        let is_there = |brief: &Brief| matches!(brief, Brief::Active { .. } | Brief::Suspended { .. });
        let there = asked.iter().zip(answers).filter(|(_, (brief, _))| is_there(brief));
        self.saw(shard, there.map(|(asked, _)| (&asked.account, &asked.session)));
    }

    /// Validates one item as a unary call would, consulting the directory shard if necessary.
    async fn alone(&self, request: pb::ValidateRequest) -> pb::ValidateReply {
        self.bulk().pass().await;
        match self.verdict(request).await {
            Ok(reply) => without_record(reply),
            Err(failure) if failure.reason == Reason::InvalidRequest => malformed(),
            Err(failure) => undetermined(failure.reason, failure.retry_after_ms),
        }
    }
}

impl Asked {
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

fn by_token(question: &pb::Question) -> pb::ValidateRequest {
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

/// How fresh a read was.
#[derive(Clone, Copy)]
struct Read {
    age_ms: u64,
    shard_time_ms: u64,
    applied_index: u64,
}

impl From<&Observed> for Read {
    fn from(observed: &Observed) -> Self {
        let Observed { age_ms, shard_time_ms, applied_index, .. } = *observed;
        Self { age_ms, shard_time_ms, applied_index }
    }
}

/// The minimum `set_version` that the answer must have. If the read is behind `min` in the same shard, returns
/// `u64::MAX`, so that only a sign-out is conclusive.
fn min_version(shard: ShardId, read: Read, min: Option<pb::ShardPosition>, min_set_version: u64) -> u64 {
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

fn asked_by_ids(at: usize, question: &pb::Question) -> Option<Asked> {
    let account = AccountId::new(&question.account)?;
    let session = SessionId::from_slice(&question.session)?;
    let (min_set_version, min_position) = (question.min_set_version, question.min_position);
    Some(Asked { account, session, min_set_version, min_position, at })
}

/// Writes a shard's answers into `replies`. Returns the items whose accounts are not on that shard.
fn put(
    replies: &mut [pb::ValidateReply],
    shard: ShardId,
    asked: Vec<Asked>,
    observed: Result<Observed, Failure>,
) -> Vec<Asked> {
    let read = observed.as_ref().map(Read::from).ok();
    let (read, answers) = match (read, observed.map(|observed| observed.answer)) {
        (Some(read), Ok(Answer::Sessions(answers))) if answers.len() == asked.len() => (read, answers),
        (_, Ok(_)) => {
            asked.iter().for_each(|asked| replies[asked.at] = undetermined(Reason::ShardUnavailable, None));
            return Vec::new();
        }
        (_, Err(failure)) => {
            let reply = undetermined(failure.reason, failure.retry_after_ms);
            asked.iter().for_each(|asked| replies[asked.at] = reply.clone());
            return Vec::new();
        }
    };
    let mut elsewhere = Vec::new();
    for (asked, (brief, set_version)) in asked.into_iter().zip(answers) {
        match set_version {
            Some(_) => {
                let min_set_version = min_version(shard, read, asked.min_position, asked.min_set_version);
                replies[asked.at] = told((shard, read), brief, None, set_version, min_set_version);
            }
            None => elsewhere.push(asked),
        }
    }
    elsewhere
}

/// Splits a status into its summary and its session record.
fn split(status: &SessionStatus) -> (Brief, Option<&Session>) {
    match status {
        SessionStatus::Active(session) => (Brief::Active { connection: session.connection_number() }, Some(session)),
        SessionStatus::Suspended { session, since_ms } => (Brief::Suspended { since_ms: *since_ms }, Some(session)),
        SessionStatus::Ended(tombstone) => (Brief::Ended(tombstone.clone()), None),
        SessionStatus::Stub(stub) => (Brief::Stub(*stub), None),
        SessionStatus::Unknown => (Brief::Unknown, None),
    }
}

/// Builds the reply for a session's status.
fn told(
    (shard, read): (ShardId, Read),
    brief: Brief,
    record: Option<&Session>,
    set_version: Option<u64>,
    min_set_version: u64,
) -> pb::ValidateReply {
    let is_behind = set_version.is_none_or(|version| version < min_set_version);
    let session = record.map(|record| convert::session(record).into());
    let verdict = match brief {
        Brief::Ended(tombstone) => {
            Verdict::SignedOut(pb::SignedOut { tombstone: Some(convert::tombstone(&tombstone)) }.into())
        }
        Brief::Stub(stub) => Verdict::SignedOut(pb::SignedOut { tombstone: Some(convert::stub(&stub)) }.into()),
        Brief::Active { connection } if !is_behind => Verdict::Valid(pb::Valid { session, connection }),
        Brief::Suspended { since_ms } if !is_behind => {
            let since_ms = read.shard_time_ms.saturating_sub(since_ms);
            Verdict::Suspended(pb::Suspended { since_ms, session, unlinked: false })
        }
        Brief::Active { .. } | Brief::Suspended { .. } => no_verdict(Reason::ShardUnavailable, None),
        Brief::Unknown if set_version.is_none() => no_verdict(Reason::AccountNotFound, None),
        Brief::Unknown => no_verdict(Reason::SessionUnknown, None),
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
pub(crate) fn signed_out_by_mistake() -> pb::ValidateReply {
    pb::ValidateReply { verdict: Some(Verdict::SignedOut(Box::default())), ..pb::ValidateReply::default() }
}

pub(crate) fn undetermined(reason: Reason, retry_after_ms: Option<u64>) -> pb::ValidateReply {
    pb::ValidateReply { verdict: Some(no_verdict(reason, retry_after_ms)), ..pb::ValidateReply::default() }
}
