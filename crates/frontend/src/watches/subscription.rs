//! Tells one watch when to read its account or ticket again, and whether the nearest replica may answer.
//!
//! **Invariant:** after [`Subscription::renew`] and a read that [`Subscription::covers`], every later change ends
//! [`Subscription::wait`]. If notifications stop, the wait ends after the poll delay instead.

use std::sync::Arc;
use std::task::{Context, Waker};
use std::time::Duration;

use futures::FutureExt as _;
use kindred_core::id::ShardId;
use kindred_core::outcome::Aggregate;
use kindred_wire::shards::BoxFuture;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::freshness::{Freshness, ShardMonitors};

/// How long a follower may need to learn of a commit that a caller already knows.
const CATCH_UP_TIMEOUT: Duration = Duration::from_millis(40);

/// Why a wait ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wake {
    Changed,
    Deadline,
    /// The shard's freshness has not been confirmed for the poll delay.
    Poll,
}

pub(crate) struct Subscription {
    monitors: Arc<ShardMonitors>,
    aggregate: Aggregate,
    poll_delay: Duration,
    shard: ShardId,
    freshness: watch::Receiver<Freshness>,
    changed: Notification,
    /// Changes up to this log index were announced before `changed` existed.
    notified_index: u64,
}

type Notification = BoxFuture<'static, ()>;

impl Subscription {
    /// While freshness is unconfirmed, the watch polls at least every `poll_interval`. `random` picks its own delay, so
    /// that the watches of a shard do not all poll at once.
    pub(crate) fn new(
        monitors: &Arc<ShardMonitors>,
        shard: ShardId,
        aggregate: Aggregate,
        poll_interval: Duration,
        random: u8,
    ) -> Self {
        let (changed, notified_index) = notification(monitors, shard, &aggregate);
        Self {
            monitors: monitors.clone(),
            aggregate,
            poll_delay: poll_interval - poll_interval * u32::from(random) / 512,
            shard,
            freshness: monitors.subscribe(shard),
            changed,
            notified_index,
        }
    }

    pub(crate) fn shard(&self) -> ShardId {
        self.shard
    }

    /// Call this after each wait and before the next read, or a change in between would be missed.
    pub(crate) fn renew(&mut self, shard: ShardId) {
        if shard != self.shard {
            (self.shard, self.freshness) = (shard, self.monitors.subscribe(shard));
        }
        (self.changed, self.notified_index) = notification(&self.monitors, shard, &self.aggregate);
    }

    /// Whether a read at this index has every change that will cause no notification. The replica that answers reads of
    /// a shard on other nodes may lag the one that sends its notifications.
    pub(crate) fn covers(&self, applied_index: u64) -> bool {
        applied_index >= self.notified_index
    }

    /// Whether the nearest replica is known to keep up, so that it can show that nothing has changed.
    pub(crate) fn is_confirmed(&self) -> bool {
        *self.freshness.borrow() == Freshness::Confirmed
    }

    pub(crate) async fn wait(&mut self, deadline: Instant) -> Wake {
        tokio::select! {
            biased;
            () = &mut self.changed => Wake::Changed,
            () = stays_unconfirmed(&mut self.freshness, self.poll_delay) => Wake::Poll,
            () = sleep_until(deadline) => Wake::Deadline,
        }
    }

    /// Takes the place of [`Self::wait`] for a watch without a task. The caller must poll while the shard is not fresh.
    pub(crate) fn wake_on_change(&mut self, waker: &Waker) {
        // A task that has used up its budget would otherwise cause a wake-up without a change.
        if tokio::task::unconstrained(&mut self.changed).poll_unpin(&mut Context::from_waker(waker)).is_ready() {
            waker.wake_by_ref();
        }
    }

    /// Runs `read` at the nearest replica, and if that finds nothing, once more after a change that arrives soon. A
    /// watch often starts just after a write, and waiting for it costs less than a linearizable read.
    pub(crate) async fn read_when_caught_up<T, F: Future<Output = Option<T>>>(
        &mut self,
        read: impl Fn() -> F,
    ) -> Option<T> {
        if let Some(found) = read().await {
            return Some(found);
        }
        let wake = self.wait(Instant::now() + CATCH_UP_TIMEOUT).await;
        self.renew(self.shard);
        if wake == Wake::Changed { read().await } else { None }
    }

    /// Waits while the shard answers no linearizable read. Returns whether it had to wait.
    pub(crate) async fn wait_out_outage(&mut self) -> bool {
        let is_unavailable = *self.freshness.borrow() == Freshness::Unavailable;
        is_unavailable && self.freshness.wait_for(|freshness| *freshness != Freshness::Unavailable).await.is_ok()
    }
}

fn notification(monitors: &ShardMonitors, shard: ShardId, aggregate: &Aggregate) -> (Notification, u64) {
    let shards = monitors.router.shards();
    let changed = shards.changed(shard, aggregate.clone(), u64::MAX);
    (changed, shards.notified_index(shard).unwrap_or_default())
}

/// Completes once the shard has been unconfirmed for `delay`. An election usually ends sooner, and then costs no read.
async fn stays_unconfirmed(freshness: &mut watch::Receiver<Freshness>, delay: Duration) {
    loop {
        drop(freshness.wait_for(|freshness| *freshness != Freshness::Confirmed).await);
        let confirmed = Box::pin(timeout(delay, freshness.wait_for(|freshness| *freshness == Freshness::Confirmed)));
        if !matches!(confirmed.await, Ok(Ok(_))) {
            return;
        }
    }
}
