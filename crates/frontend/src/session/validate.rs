//! `Validate`: the verdict on one session, which the caller names by its ids or by a token.
//!
//! **Invariant:** SIGNED_OUT comes only from a committed tombstone or its stub (I9). An unreachable shard, an unknown
//! session and a lagging replica all give UNDETERMINED.
//!
//! **Invariant:** a token error never becomes a sign-out. SIGNED_OUT comes only from the session named by a token with
//! a valid signature.

use std::sync::Arc;

use kindred_core::account::lifetime::WALL_TIMERS_FROM_MS;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, PublicKey, RegionIndex, SessionId, ShardId};
use kindred_core::model::Session;
use kindred_core::mutant;
use kindred_core::state_machine::query::{Answer, Query, SessionStatus, SessionStatusSummary};
use kindred_wire::convert;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;
use kindred_wire::token::signing::thumbprint;
use kindred_wire::token::{Claims, TokenError};

use crate::activity::ActivityReporter;
use crate::request::reply::{invalid, no_verdict, undetermined};
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::routing::read_barrier::ReadBarriers;
use crate::subsystems::Subsystems;
use crate::suspensions::Suspensions;
use crate::tokens::signing::TokenSigner;

pub(crate) struct Validator {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    signer: Arc<TokenSigner>,
    suspensions: Arc<Suspensions>,
    activity: Arc<ActivityReporter>,
}

impl Validator {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            signer: shared.signer.clone(),
            suspensions: shared.suspensions.clone(),
            activity: shared.activity.clone(),
        }
    }

    /// Validates a session, by token or by ids. Fails only for a malformed request; every other outcome is a verdict.
    pub(super) async fn verdict(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        match request.token.is_empty() {
            true => self.verdict_by_ids(request).await,
            false => Box::pin(self.verdict_by_token(request, None)).await,
        }
    }

    async fn verdict_by_ids(&self, request: pb::ValidateRequest) -> Result<pb::ValidateReply, Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let session = convert::session_id(&request.session, "session")?;
        if self.router.shards().shards_with_suspensions().is_empty() {
            return self.home_verdict(&account, session, &request).await;
        }
        let home = self.home_verdict(&account, session, &request);
        Box::pin(self.suspensions.verdict_or_suspended(&account, &session, home)).await
    }

    async fn home_verdict(
        &self,
        account: &AccountId,
        session: SessionId,
        request: &pb::ValidateRequest,
    ) -> Result<pb::ValidateReply, Failure> {
        let level = consistency(request.level)?;
        let query = Query::Session(account.clone(), session);
        let mut answer = self.accounts.query(account, &request.home_region, query.clone(), level).await;
        let other_region = match &answer {
            Ok((home, _)) if level == Consistency::Local => {
                self.region_of_position(account, *home, request.min_position)
            }
            _ => None,
        };
        if let Some(other_region) = other_region {
            answer = self.accounts.query(account, &other_region, query.clone(), level).await;
        }
        // After a slot migration, a position in the other shard says nothing about this replica's progress, so read
        // linearizably.
        if let (Consistency::Local, Ok((home, seen)), Some(min)) = (level, &answer, request.min_position)
            && min.shard != seen.shard.0
            && self.router.shards().map().home(ShardId(min.shard)).is_none_or(|of| of == *home)
        {
            answer = self.accounts.query(account, "", query, Consistency::Linearizable).await;
        }
        mutant! { if let Some(reply) = crate::mutants::sign_out_on_failure(&answer) { return Ok(reply) } }
        let (_, observed) = match answer {
            Ok(result) => result,
            Err(failure) => return Ok(undetermined(failure.reason, failure.retry_after_ms)),
        };
        let Answer::Session { status, set_version } = &observed.answer else {
            return Ok(undetermined(Reason::ShardUnavailable, None));
        };
        mutant! { if let Some(reply) = crate::mutants::sign_out_unknown(status) { return Ok(reply) } }
        let shard = observed.shard;
        let read = Freshness::from(&observed);
        let min_set_version = min_version(shard, read, request.min_position, request.min_set_version);
        let (summary, record) = split_status(status);
        // A session of a locked account still counts as active.
        record.into_iter().for_each(|record| self.activity.record_session(shard, account, record));
        Ok(build_reply(shard, read, summary, record, *set_version, min_set_version))
    }

    /// Returns the region of the shard in the caller's position `min`, if that shard could hold the account and the
    /// region is not `found`. A lagging replica in `found` may not know that the account has migrated there.
    fn region_of_position(
        &self,
        account: &AccountId,
        found: RegionIndex,
        min: Option<pb::ShardPosition>,
    ) -> Option<String> {
        let min = min?;
        let map = self.router.shards().map();
        let is_match = |home: &RegionIndex| map.account(*home, account).is_some_and(|shard| shard.0 == min.shard);
        let home = (0..).map(RegionIndex).take(map.regions.len()).find(is_match)?;
        (home != found).then(|| self.router.region_name(home))
    }

    /// A linearizable VALID from this node's replica. `None` decides nothing, and leaves every other verdict to the
    /// leader.
    async fn valid_after_barrier(
        &self,
        account: &AccountId,
        request: &pb::ValidateRequest,
        barriers: &ReadBarriers,
    ) -> Option<pb::ValidateReply> {
        let shard = self.accounts.likely_shard(account, &request.home_region)?;
        let index = barriers.pass(shard).await?;
        let local = pb::ValidateRequest { level: pb::Level::Local.into(), ..request.clone() };
        let reply = self.verdict_by_ids(local).await.ok()?;
        let is_current = reply.shard == shard.0 && reply.applied_index >= index;
        (is_current && matches!(reply.verdict, Some(Verdict::Valid(_)))).then_some(reply)
    }

    /// With `barriers`, the validation takes longer, but shares its call to the leader with others.
    pub(crate) async fn verdict_by_token(
        &self,
        request: pb::ValidateRequest,
        barriers: Option<&ReadBarriers>,
    ) -> Result<pb::ValidateReply, Failure> {
        if !request.account.is_empty() || !request.session.is_empty() {
            return Err(invalid("token"));
        }
        consistency(request.level)?;
        let holder = match request.holder.is_empty() {
            true => None,
            false => Some(convert::device_key(&request.holder, "holder")?),
        };
        let claims = match self.signer.verify_token(&request.token).await {
            Ok(Ok(claims)) => claims,
            Ok(Err(error)) => return Ok(token_error_reply(error)),
            Err(failure) => return Ok(undetermined(failure.reason, failure.retry_after_ms)),
        };
        if holder.is_some_and(|holder| thumbprint(&holder) != claims.holder) {
            return Ok(token_error_reply(TokenError::Holder));
        }
        let by_ids = pb::ValidateRequest {
            account: convert::raw(claims.account.as_bytes()),
            session: convert::raw(claims.session.as_bytes()),
            min_set_version: request.min_set_version.max(claims.set_version),
            home_region: claims.region.clone(),
            ..request
        };
        let subject = pb::TokenSubject { account: by_ids.account.clone(), session: by_ids.session.clone() };
        let shared = match barriers {
            Some(barriers) => self.valid_after_barrier(&claims.account, &by_ids, barriers).await,
            None => None,
        };
        let reply = match shared {
            Some(reply) => reply,
            None => self.verdict_by_ids(by_ids).await?,
        };
        let verdict = match reply.verdict {
            Some(Verdict::Valid(valid)) => Some(self.check_token_current(&claims, valid)),
            verdict => verdict,
        };
        Ok(pb::ValidateReply { verdict, subject: Some(subject.into()), ..reply })
    }

    /// Returns STALE if a live session's token has expired or predates a device key rotation.
    fn check_token_current(&self, claims: &Claims, valid: pb::Valid) -> Verdict {
        let key = valid.session.as_ref().and_then(|session| PublicKey::from_slice(&session.device_key));
        if key.is_none_or(|key| thumbprint(&key) != claims.holder) {
            return stale(TokenError::Rotated);
        }
        mutant! { if crate::mutants::is_voided_by_sibling(claims) { return stale(TokenError::Rotated) } }
        let now_ms = self.env.clock.wall_ms();
        let temporary =
            valid.session.as_ref().filter(|it| it.lifetime_ms > 0 && it.linked_wall_ms >= WALL_TIMERS_FROM_MS);
        let is_overdue = temporary.is_some_and(|it| now_ms >= it.linked_wall_ms.saturating_add(it.lifetime_ms));
        if is_overdue || claims.is_expired(now_ms / 1_000) {
            return stale(TokenError::Expired);
        }
        Verdict::Valid(valid)
    }
}

#[derive(Clone, Copy)]
pub(super) struct Freshness {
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
pub(super) fn min_version(
    shard: ShardId,
    read: Freshness,
    min: Option<pb::ShardPosition>,
    min_set_version: u64,
) -> u64 {
    let min = min.filter(|min| min.shard == shard.0).and_then(|min| min.position);
    let is_behind = min.is_some_and(|position| position.log_index > read.applied_index);
    if is_behind { u64::MAX } else { min_set_version }
}

pub(super) fn consistency(level: i32) -> Result<Consistency, Failure> {
    match pb::Level::try_from(level) {
        Ok(pb::Level::Local) => Ok(Consistency::Local),
        Ok(pb::Level::Linearizable | pb::Level::Unspecified) => Ok(Consistency::Linearizable),
        Err(_) => Err(invalid("level")),
    }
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

pub(super) fn build_reply(
    shard: ShardId,
    read: Freshness,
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

fn stale(error: TokenError) -> Verdict {
    Verdict::Stale(pb::Stale { problem: error.proto().into() })
}

/// The verdict for a token that does not reliably identify a session.
fn token_error_reply(error: TokenError) -> pb::ValidateReply {
    mutant! { if let Some(reply) = crate::mutants::sign_out_unknown_key(error) { return reply } }
    let verdict = match error.is_stale() {
        true => stale(error),
        false => Verdict::Malformed(pb::Malformed { problem: error.proto().into() }),
    };
    pb::ValidateReply { verdict: Some(verdict), ..pb::ValidateReply::default() }
}
