//! `WatchAccount`: streams every membership change after a version, in order and without gaps. It also sends the
//! current state after any other change, and requests to link by code.
//!
//! A watch starts from a linearizable read, its own or its caller's. It then follows the nearest replica, but never to
//! a state older than one that it has read. It reads linearizably only while that replica is not known to keep up.
//!
//! **Invariant:** a watch delivers a change or ends within a bounded time, and its heartbeat is recent (I46). The
//! checkers of that invariant derive their bounds from the limits here, in the shard's monitor and in the router.

use std::collections::VecDeque;
use std::pin::Pin;
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;

use futures::Stream;
use kindred_core::env::Env;
use kindred_core::id::{AccountId, Digest, ShardId};
use kindred_core::model::{Account, Deletion, SetChange};
use kindred_core::mutant;
use kindred_core::outcome::Aggregate;
use kindred_core::state_machine::query::{Answer, Query};
use kindred_wire::convert;
use kindred_wire::convert::reconcile as convert_view;
pub(crate) use kindred_wire::heartbeats::HEARTBEAT_MS;
use kindred_wire::heartbeats::POLL_INTERVAL_MS;
use kindred_wire::pb::edge::v1::IdleWatch;
use kindred_wire::pb::session::v1 as pb;
use kindred_wire::pb::session::v1::watch_account_reply::Event;
use kindred_wire::reason::Reason;
use kindred_wire::shards::{Consistency, ReadResult};
use kindred_wire::status::Failure;
use tokio::time::{Instant, timeout};
use tonic::Status;

use super::link_requests::LinkRequests;
use crate::request::listing::pending_recovery;
use crate::request::reply::unexpected;
use crate::routing::ShardRouter;
use crate::routing::accounts::AccountRouter;
use crate::subsystems::Subsystems;
use crate::watches::freshness::ShardMonitors;
use crate::watches::subscription::{Subscription, Wake};

pub(crate) type EventStream = Pin<Box<dyn Stream<Item = Result<pb::WatchAccountReply, Status>> + Send>>;

/// Heartbeats are due at multiples of this, so that those of many watches share a wake-up and a message.
const HEARTBEAT_STEP_MS: u64 = 250;
/// How often a watch reads while notifications do not suffice.
const POLL_INTERVAL: Duration = Duration::from_millis(POLL_INTERVAL_MS);
/// How long a watch tries to read its account before the stream ends and the caller must resume elsewhere.
const OUTAGE_MAX: Duration = Duration::from_secs(15);

pub(crate) struct AccountWatch {
    watcher: Arc<AccountWatcher>,
    account: AccountId,
    shard: ShardId,
    /// The last `set_version` sent.
    version: u64,
    /// The last `record_version` sent.
    record_version: u64,
    /// Changes read but not yet sent; at most `CHANGES_KEPT`.
    pending: VecDeque<SetChange>,
    /// The digest of the session set when the watch last became idle.
    set_digest: Digest,
    /// `u64::MAX` if the caller writes the heartbeats.
    heartbeat_due_ms: u64,
    /// The applied index of the latest read, in `shard`.
    applied_index: u64,
    subscription: Subscription,
    /// Whether every event of the latest read has been sent.
    is_idle: bool,
    requests: LinkRequests,
    done: bool,
}

enum AccountRead {
    /// The account, its changes and the shard time of the read.
    Account(Arc<Account>, Vec<SetChange>, u64),
    Deleted(Deletion),
}

/// Starts watches, and holds what they share.
pub(crate) struct AccountWatcher {
    env: Env,
    router: Arc<ShardRouter>,
    accounts: Arc<AccountRouter>,
    monitors: Arc<ShardMonitors>,
}

impl AccountWatcher {
    pub(crate) fn new(shared: &Subsystems) -> Self {
        Self {
            env: shared.env.clone(),
            router: shared.router.clone(),
            accounts: shared.accounts.clone(),
            monitors: shared.shard_monitors.clone(),
        }
    }

    /// `known_version` and `since_heartbeat_ms` are as in `StartAccountWatch`, or 0.
    pub(crate) async fn watch(
        self: Arc<Self>,
        request: pb::WatchAccountRequest,
        known_version: u64,
        since_heartbeat_ms: u64,
    ) -> Result<EventStream, Failure> {
        let mut watch = self.start(request, known_version).await?;
        let early_ms = since_heartbeat_ms - since_heartbeat_ms % HEARTBEAT_STEP_MS;
        watch.heartbeat_due_ms = next_heartbeat_ms(watch.watcher.env.clock.monotonic_ms()).saturating_sub(early_ms);
        Ok(Box::pin(futures::stream::unfold(watch, |mut watch| async move {
            if watch.done {
                return None;
            }
            let event = watch.next().await;
            watch.done = matches!(event, Err(_) | Ok(Event::Deleted(_)));
            let reply = event.map(|event| pb::WatchAccountReply { event: Some(event) }).map_err(Status::from);
            Some((reply, watch))
        })))
    }

    /// Starts a watch without heartbeats.
    pub(crate) async fn start(
        self: Arc<Self>,
        request: pb::WatchAccountRequest,
        known_version: u64,
    ) -> Result<Box<AccountWatch>, Failure> {
        let account = convert::account_id(&request.account, "account")?;
        let query = Query::Account(account.clone());
        let result = match self.start_nearby(&account, &request, known_version).await {
            Some(result) => result,
            None => self.accounts.query(&account, &request.home_region, query, Consistency::Linearizable).await?.1,
        };
        let current = match result.answer {
            Answer::Account(Some(found)) => found.set_version,
            Answer::Deleted(deletion) => deletion.set_version,
            Answer::Account(None) => return Err(Failure::new(Reason::AccountNotFound)),
            _ => return Err(unexpected()),
        };
        // The version is from another cluster or was lost in a disaster recovery. Resuming would confuse it with a
        // different change.
        if request.from_set_version > current {
            return Err(Failure::new(Reason::SetVersionConflict).with("current", current));
        }
        let shard = result.shard;
        let version = request.from_set_version;
        let record_version = request.from_record_version;
        mutant!(let version = crate::mutants::resume_watch_from_latest(version, current));
        let requests = LinkRequests::new(self.router.clone(), account.clone(), shard);
        let subscription = self.subscribe(shard, &account);
        Ok(Box::new(AccountWatch {
            watcher: self,
            account,
            shard,
            version,
            record_version,
            pending: VecDeque::new(),
            set_digest: Digest([0; 32]),
            heartbeat_due_ms: u64::MAX,
            applied_index: result.applied_index,
            subscription,
            is_idle: false,
            requests,
            done: false,
        }))
    }

    /// Starts from the nearest replica, if it has caught up with the caller. An older state could belong to a deleted
    /// account that had the same id.
    async fn start_nearby(
        &self,
        account: &AccountId,
        request: &pb::WatchAccountRequest,
        known_version: u64,
    ) -> Option<ReadResult> {
        let shard = self.accounts.likely_shard(account, &request.home_region).filter(|_| known_version > 0)?;
        let version_min = known_version.max(request.from_set_version);
        let read = || async {
            let read = self.router.query_recent(shard, Query::Account(account.clone())).await?;
            matches!(&read.answer, Answer::Account(Some(found)) if found.set_version >= version_min).then_some(read)
        };
        self.subscribe(shard, account).read_when_caught_up(read).await
    }

    fn subscribe(&self, shard: ShardId, account: &AccountId) -> Subscription {
        let [random] = self.env.random();
        Subscription::new(&self.monitors, shard, Aggregate::Account(account.clone()), POLL_INTERVAL, random)
    }
}

impl AccountWatch {
    /// Returns the next event without waiting for a change. After `None`, call [`Self::park`].
    pub(crate) async fn next_ready(&mut self, wake: Wake) -> Result<Option<Event>, Failure> {
        loop {
            if let Some(change) = self.next_change() {
                return Ok(Some(change));
            }
            if std::mem::take(&mut self.is_idle) {
                return Ok(None);
            }
            self.subscription.renew(self.shard);
            if let Some(event) = self.read_event(wake).await? {
                return Ok(Some(event));
            }
        }
    }

    /// Wakes `waker` once the account may differ from the returned state.
    pub(crate) fn park(&mut self, id: u64, waker: &Waker) -> IdleWatch {
        self.pending = VecDeque::new();
        self.subscription.wake_on_change(waker);
        let set_digest = convert::raw(self.set_digest.as_bytes());
        IdleWatch { id, shard: self.shard.0, set_version: self.version, set_digest, confirmed: None }
    }

    /// Whether there may be an event that no notification announces.
    pub(crate) fn needs_polling(&self) -> bool {
        self.requests.needs_polling()
    }

    fn next_change(&mut self) -> Option<Event> {
        let next = self.pending.pop_front();
        mutant!(let next = crate::mutants::reorder_changes(next, &mut self.pending));
        let change = next?;
        self.version = change.version;
        Some(Event::Change(convert::change(&change)))
    }

    async fn next(&mut self) -> Result<Event, Failure> {
        loop {
            if let Some(change) = self.next_change() {
                return Ok(change);
            }
            let deadline = self.deadline();
            let wake = match std::mem::take(&mut self.is_idle) {
                true => self.subscription.wait(deadline).await,
                false => Wake::Changed,
            };
            self.subscription.renew(self.shard);
            // Boxed, so that a waiting watch holds no memory for its reads.
            if let Some(event) = Box::pin(self.read_event(wake)).await? {
                return Ok(event);
            }
        }
    }

    /// When to read even without a notification.
    fn deadline(&self) -> Instant {
        let left = Duration::from_millis(self.heartbeat_due_ms.saturating_sub(self.watcher.env.clock.monotonic_ms()));
        Instant::now() + if self.requests.needs_polling() { left.min(POLL_INTERVAL) } else { left }
    }

    /// Reads the account, and returns its next event unless that is a membership change, which it queues.
    async fn read_event(&mut self, wake: Wake) -> Result<Option<Event>, Failure> {
        let is_heartbeat_due = self.watcher.env.clock.monotonic_ms() >= self.heartbeat_due_ms;
        // Any replica can show a change, but a heartbeat says that there is none.
        let may_follow = self.subscription.is_confirmed() || (wake != Wake::Poll && !is_heartbeat_due);
        let nearby = if may_follow { self.read_applied().await } else { None };
        let read = match nearby {
            Some(read) => read,
            None => {
                let read = Box::pin(timeout(OUTAGE_MAX, self.read_linearizably())).await;
                read.map_err(|_| Failure::new(Reason::ShardUnavailable))??
            }
        };
        let (account, changes, shard_time_ms) = match read {
            AccountRead::Account(account, changes, shard_time_ms) => (account, changes, shard_time_ms),
            AccountRead::Deleted(Deletion { set_version, log_index, .. }) => {
                return Ok(Some(Event::Deleted(pb::AccountDeleted { set_version, log_index })));
            }
        };
        // The watched account was deleted, and its id registered again, between two reads.
        if let Some(set_version) = account.claim.deleted_version().filter(|it| (1..=*it).contains(&self.version)) {
            return Ok(Some(Event::Deleted(pb::AccountDeleted { set_version, log_index: 0 })));
        }
        if account.set_version < self.version {
            return Err(Failure::new(Reason::SetVersionConflict).with("current", account.set_version));
        }
        if account.set_version > self.version {
            let gapless = (self.version + 1..).zip(&changes).all(|(version, change)| version == change.version);
            if changes.is_empty() || !gapless {
                self.version = account.set_version;
                return Ok(Some(Event::Snapshot(convert_view::snapshot(&account))));
            }
            self.pending = changes.into();
            return Ok(None);
        }
        if account.record_version > self.record_version {
            self.record_version = account.record_version;
            return Ok(Some(Event::Records(records(&account, shard_time_ms))));
        }
        if let Some(event) = Box::pin(self.requests.next_event()).await {
            return Ok(Some(event));
        }
        self.set_digest = account.set_digest;
        // If the account has migrated, the watch must subscribe to its new shard and read again.
        self.is_idle = self.shard == self.subscription.shard();
        Ok(is_heartbeat_due.then(|| {
            self.heartbeat_due_ms = next_heartbeat_ms(self.watcher.env.clock.monotonic_ms());
            let set_digest = convert::raw(account.set_digest.as_bytes());
            let nonce = self.watcher.monitors.nonce(self.shard);
            Event::Heartbeat(pb::Heartbeat { set_version: account.set_version, set_digest, nonce })
        }))
    }

    /// Reads the changes from the nearest replica, if it has the account and is not behind the previous read. A
    /// deletion and a migration are left to a linearizable read.
    async fn read_applied(&mut self) -> Option<AccountRead> {
        let read =
            self.watcher.router.query_recent(self.shard, Query::Changes(self.account.clone(), self.version)).await?;
        let is_new_enough = read.applied_index >= self.applied_index && self.subscription.covers(read.applied_index);
        match read.answer {
            Answer::Changes { account: Some(account), changes } if is_new_enough => {
                self.applied_index = read.applied_index;
                Some(AccountRead::Account(account, changes, read.shard_time_ms))
            }
            _ => None,
        }
    }

    /// Reads the account's changes, retrying transient failures and following migrations. During an outage only the
    /// shard's monitor retries, however many watches there are.
    async fn read_linearizably(&mut self) -> Result<AccountRead, Failure> {
        mutant!(let (router, id) = (&self.watcher.router, &self.account));
        mutant!(let own = crate::mutants::poll_own_replica(router, self.shard, id, self.version).await);
        mutant! { if let Some(account) = own { return Ok(AccountRead::Account(account, Vec::new(), 0)) } }
        loop {
            if self.subscription.wait_out_outage().await
                && self.subscription.is_confirmed()
                && let Some(read) = self.read_applied().await
            {
                return Ok(read);
            }
            let query = Query::Changes(self.account.clone(), self.version);
            let failure = match self.watcher.accounts.query(&self.account, "", query, Consistency::Linearizable).await {
                Ok((_, result)) => {
                    (self.shard, self.applied_index) = (result.shard, result.applied_index);
                    self.requests.set_shard(self.shard);
                    match result.answer {
                        Answer::Changes { account: Some(account), changes } => {
                            return Ok(AccountRead::Account(account, changes, result.shard_time_ms));
                        }
                        Answer::Deleted(deletion) => return Ok(AccountRead::Deleted(deletion)),
                        Answer::Changes { account: None, .. } => return Err(Failure::new(Reason::AccountNotFound)),
                        _ => return Err(unexpected()),
                    }
                }
                Err(failure) if failure.retry_after_ms.is_none() => return Err(failure),
                Err(failure) => failure,
            };
            let backoff_ms = failure.retry_after_ms.unwrap_or_default().clamp(50, 1_000);
            tokio::time::sleep(Duration::from_millis(backoff_ms)).await;
        }
    }
}

fn next_heartbeat_ms(now_ms: u64) -> u64 {
    now_ms + HEARTBEAT_MS - now_ms % HEARTBEAT_STEP_MS
}

fn records(account: &Account, shard_time_ms: u64) -> pb::Records {
    pb::Records {
        recovery: pending_recovery(account, shard_time_ms),
        record_version: account.record_version,
        sessions: account.live_sessions().map(convert::session).collect(),
        set_version: account.set_version,
        auth_epoch: account.auth_epoch,
        locked: account.locked_at_ms.is_some(),
        companion_limit: account.companion_limit,
        account_name: account.name.clone(),
    }
}
