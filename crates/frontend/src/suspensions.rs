//! Suspends a session when its primary unlinks it while the home region is unreachable (I23,
//! [`kindred_core::account::suspension`]).
//!
//! Another region stores the signed unlink. Nodes whose nearest replica has it then report the session as SUSPENDED.
//!
//! **Invariant:** a suspension affects only the session that it names and is never reported as a sign-out. SIGNED_OUT
//! takes precedence over it.

use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use kindred_core::account::suspension::Suspension;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, RegionIndex, SessionId, ShardId};
use kindred_core::limits::SUSPENSION_NOTICE_TTL_MS;
use kindred_core::model::{Account, Rejection};
use kindred_core::mutant;
use kindred_core::outcome::{CommitResult, Outcome};
use kindred_core::state_machine::command::{Command, suspend_command};
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert::raw;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;
use tokio::time::timeout;

use crate::metrics;
use crate::request::principal::RequestPrincipal;
use crate::request::reply::{feed_position, undetermined};
use crate::request::submission::SignedRequest;
use crate::routing::accounts::AccountRouter;
use crate::routing::unreachable_shards::UnreachableShards;
use crate::routing::{REMOTE_READ_TIMEOUT, ShardRouter};

/// How long to wait for the home region before checking whether it is unreachable. It may still answer afterwards.
const HOME_TIMEOUT: Duration = Duration::from_millis(700);
/// How long a home region must be out of contact to count as unreachable. Long enough for several elections.
const UNREACHABLE_AFTER_MS: u64 = 5_000;
const READ_TIMEOUT: Duration = Duration::from_millis(300);
const SUSPEND_TIMEOUT: Duration = Duration::from_secs(3);
/// Suggested delay before the caller retries an unlink that became a suspension.
const RETRY_AFTER_MS: u64 = 5_000;

#[allow(clippy::large_enum_variant)] // short-lived
pub(crate) enum UnlinkResult {
    Decided(Outcome, CommitResult),
    /// The home region is unreachable and the session is suspended. Includes the nonce for the next proof.
    Suspended(pb::UnlinkReply, Vec<u8>),
}

/// An account as read from the nearest replica, and its staleness.
struct LocalAccount {
    home: RegionIndex,
    shard: ShardId,
    record: Arc<Account>,
    age_ms: u64,
    shard_time_ms: u64,
}

pub(crate) struct Suspensions {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    /// The home shards that have not answered an unlink.
    unreachable_shards: UnreachableShards,
}

impl Suspensions {
    pub(crate) fn new(env: &Env, router: &Arc<ShardRouter>, accounts: &Arc<AccountRouter>) -> Self {
        Self {
            env: env.clone(),
            router: router.clone(),
            accounts: accounts.clone(),
            unreachable_shards: UnreachableShards::default(),
        }
    }

    /// Ends a session in the account's home region. If that is unreachable and the primary signed the unlink, suspends
    /// the session instead.
    pub(crate) async fn unlink_or_suspend(
        &self,
        principal: &RequestPrincipal,
        hint: &str,
        command: Command,
    ) -> Result<UnlinkResult, Failure> {
        let submission = principal.submission(command.clone());
        let mut home = pin!(self.accounts.submit(principal.account(), hint, submission));
        let first = timeout(HOME_TIMEOUT, &mut home).await;
        if let (RequestPrincipal::Device { signed, account }, Command::Unlink { session, .. }) = (principal, &command)
            && first.as_ref().map_or(true, is_unanswered)
            && let Some(suspended) = self.try_suspend(signed, account, session).await
        {
            return suspended;
        }
        let answer = match first {
            Ok(answer) => answer,
            Err(_) => home.await,
        };
        // Prefer the cached home region, since the caller's hint may be stale.
        let home = || {
            self.accounts
                .likely_shard(principal.account(), "")
                .or_else(|| self.accounts.likely_shard(principal.account(), hint))
        };
        if !is_unanswered(&answer)
            && let Some(shard) = home()
        {
            self.unreachable_shards.clear(shard);
        }
        answer.map(|(outcome, committed)| UnlinkResult::Decided(outcome, committed))
    }

    /// Tries to suspend the session. Returns `None` if the home region was recently reachable, the requester is not the
    /// last known primary, or the suspension fails.
    async fn try_suspend(
        &self,
        signed: &SignedRequest,
        account: &AccountId,
        session: &SessionId,
    ) -> Option<Result<UnlinkResult, Failure>> {
        let LocalAccount { home, shard, record: known, age_ms, shard_time_ms } = self.local_account(account).await?;
        let failing_ms = self.unreachable_shards.record_failure(shard, self.env.clock.monotonic_ms());
        if failing_ms.max(age_ms) < UNREACHABLE_AFTER_MS {
            return None;
        }
        let command = suspend_command(&known, session, &signed.proof, shard_time_ms)?;
        let region = self.suspension_region(home)?;
        let shard = self.router.account_shard(region, account).ok()?;
        let submitted = timeout(SUSPEND_TIMEOUT, self.router.submit(shard, signed.submission(command))).await;
        let committed = submitted.ok()?.ok()?;
        match &committed.reply {
            Ok(Outcome::Suspended { since_ms }) => {
                ::metrics::counter!(metrics::UNLINKS_HELD).increment(1);
                let suspension = pb::Suspension {
                    session: raw(session.as_bytes()),
                    since_ms: committed.shard_time_ms.saturating_sub(*since_ms),
                    region: self.router.region_name(region),
                    request_id: raw(signed.proof.request.as_bytes()),
                };
                let reply = pb::UnlinkReply {
                    suspension: Some(suspension),
                    retry_after_ms: RETRY_AFTER_MS,
                    position: feed_position(&committed),
                    ..pb::UnlinkReply::default()
                };
                Some(Ok(UnlinkResult::Suspended(reply, committed.nonce)))
            }
            // The device signs again with this region's nonce. The home region may be back by then.
            Err(stale @ Rejection::NonceStale { .. }) => Some(Err(Failure::rejected(stale, None))),
            _ => None,
        }
    }

    fn read_timeout(&self, shard: ShardId) -> Duration {
        if self.router.shards().has_replica(shard) { READ_TIMEOUT } else { REMOTE_READ_TIMEOUT }
    }

    /// Reads the account from the nearest replicas, since the directory shard may be unreachable too. A replica of a
    /// former home region may still have a record, so the highest `home_epoch` wins.
    async fn local_account(&self, account: &AccountId) -> Option<LocalAccount> {
        let map = self.router.shards().map();
        let mut latest: Option<LocalAccount> = None;
        for home in (0..).map(RegionIndex).take(map.regions.len()) {
            let Some(shard) = map.account(home, account) else { continue };
            let read = self.router.query(shard, Query::Account(account.clone()), Consistency::Local);
            if let Ok(Ok(ReadResult { answer: Answer::Account(Some(record)), age_ms, shard_time_ms, .. })) =
                timeout(self.read_timeout(shard), read).await
                && latest.as_ref().is_none_or(|known| known.record.home_epoch < record.home_epoch)
            {
                latest = Some(LocalAccount { home, shard, record, age_ms, shard_time_ms });
            }
        }
        latest
    }

    /// The region that stores the suspension: this one, or the next one if this is the home region.
    fn suspension_region(&self, home: RegionIndex) -> Option<RegionIndex> {
        let here = self.router.shards().region();
        let regions = self.router.shards().map().regions.len();
        let next = (usize::from(home.0) + 1).checked_rem(regions).and_then(|next| u16::try_from(next).ok())?;
        let region = if here == home { RegionIndex(next) } else { here };
        (region != home).then_some(region)
    }

    /// Awaits the home region's verdict `home`. For a suspended session, returns SUSPENDED instead, unless the home
    /// region promptly reports that the session has ended.
    pub(crate) async fn verdict_or_suspended(
        &self,
        account: &AccountId,
        session: &SessionId,
        home: impl Future<Output = Result<pb::ValidateReply, Failure>> + Send,
    ) -> Result<pb::ValidateReply, Failure> {
        let Some(suspension) = self.find(account, session).await else { return home.await };
        let reply =
            timeout(HOME_TIMEOUT, home).await.unwrap_or_else(|_| Ok(undetermined(Reason::ShardUnavailable, None)));
        reply.map(|reply| suspended_reply(&suspension, reply))
    }

    /// Applies any suspension to a verdict that the home region has already given.
    pub(crate) async fn apply(
        &self,
        account: &AccountId,
        session: &SessionId,
        reply: pb::ValidateReply,
    ) -> pb::ValidateReply {
        match self.find(account, session).await {
            Some(suspension) => suspended_reply(&suspension, reply),
            None => reply,
        }
    }

    /// Returns the result of `read`, or the session's suspension if it has one and the home region does not answer.
    pub(crate) async fn read_or_suspension<T>(
        &self,
        account: &AccountId,
        session: Option<&SessionId>,
        read: impl Future<Output = Result<T, Failure>> + Send,
    ) -> Result<Result<T, pb::Suspension>, Failure> {
        let suspension = match session {
            Some(session) => self.find(account, session).await,
            None => None,
        };
        let Some(suspension) = suspension else { return read.await.map(Ok) };
        match timeout(HOME_TIMEOUT, read).await {
            Ok(answer) if !is_unanswered(&answer) => answer.map(Ok),
            _ => Ok(Err(suspension)),
        }
    }

    /// The session's suspension, according to the nearest replicas.
    pub(crate) async fn find(&self, account: &AccountId, session: &SessionId) -> Option<pb::Suspension> {
        let is_match = |suspension: &pb::Suspension| suspension.session == session.as_bytes();
        mutant!(let is_match = |suspension: &pb::Suspension| is_match(suspension) || crate::mutants::suspends_all());
        self.of_account(account).await.into_iter().find(is_match)
    }

    /// Returns the account's suspensions whose unlink the home region has not yet applied or rejected.
    pub(crate) async fn pending(&self, account: &AccountId) -> Vec<pb::Suspension> {
        let mut all = self.of_account(account).await;
        all.retain(|suspension| !suspension.request_id.is_empty());
        all
    }

    /// The account's suspensions from all regions. Ignores a replica that is staler than a gateway would accept: its
    /// region may be gone, and then the suspension would never be lifted.
    async fn of_account(&self, account: &AccountId) -> Vec<pb::Suspension> {
        let suspending = self.router.shards().shards_with_suspensions();
        let map = self.router.shards().map();
        let mut all = Vec::new();
        if suspending.is_empty() {
            return all;
        }
        for (region, region_info) in (0..).map(RegionIndex).zip(&map.regions) {
            let Some(shard) = map.account(region, account).filter(|shard| suspending.contains(shard)) else { continue };
            let read = self.router.query(shard, Query::Suspensions(account.clone()), Consistency::Local);
            if let Ok(Ok(ReadResult { answer: Answer::Suspensions(suspended), shard_time_ms, age_ms, .. })) =
                timeout(self.read_timeout(shard), read).await
                && age_ms < SUSPENSION_NOTICE_TTL_MS
            {
                all.extend(
                    suspended.iter().map(|suspended| suspension_to_proto(suspended, shard_time_ms, &region_info.name)),
                );
            }
        }
        all
    }
}

/// Removes the unlink's request id from a suspension. Anyone who knew the id could block the unlink by using the id
/// first, on another command in the home region.
pub(crate) fn without_request(suspension: pb::Suspension) -> pb::Suspension {
    pb::Suspension { request_id: Bytes::new(), ..suspension }
}

fn suspension_to_proto(suspended: &Suspension, now_ms: u64, region: &str) -> pb::Suspension {
    pb::Suspension {
        session: raw(suspended.session.as_bytes()),
        since_ms: now_ms.saturating_sub(suspended.since_ms),
        region: region.to_owned(),
        request_id: suspended.unlink.as_ref().map(|unlink| raw(unlink.request.as_bytes())).unwrap_or_default(),
    }
}

/// Replaces VALID and UNDETERMINED with SUSPENDED. Other verdicts are unchanged.
fn suspended_reply(suspension: &pb::Suspension, reply: pb::ValidateReply) -> pb::ValidateReply {
    let session = match reply.verdict {
        Some(Verdict::Valid(valid)) => valid.session,
        Some(Verdict::Undetermined(_)) => None,
        _ => return reply,
    };
    mutant! { if let Some(reply) = crate::mutants::sign_out_suspended(suspension) { return reply } }
    let verdict = Verdict::Suspended(pb::Suspended { since_ms: suspension.since_ms, session, unlinked: true });
    pb::ValidateReply { verdict: Some(verdict), ..reply }
}

fn is_unanswered<T>(answer: &Result<T, Failure>) -> bool {
    answer.as_ref().is_err_and(|failure| matches!(failure.reason, Reason::ShardUnavailable | Reason::OutcomeUnknown))
}
