//! Overload protection: priorities, adaptive concurrency limits and bounded fair queues.
//!
//! **Invariants:**
//! - A call waits only for calls of its own or a higher priority, or for calls that have already started.
//! - A call that is never polled again blocks no other: the gate ends its lease.

mod concurrency;
mod fair_queue;
mod scheduler;
#[cfg(test)]
mod tests;

use std::num::NonZeroU32;
use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;

pub use self::fair_queue::Flow;
use self::scheduler::{Commit, Scheduler};
use crate::Key;
use crate::config::Config;
use crate::expiring::Expiring;
use crate::limits::{
    PASS_TTL, PASSES_MAX, PROTECTED_QUEUED_MAX, PROTECTED_WAIT_MAX, SHEDDABLE_QUEUED_MAX, SHEDDABLE_WAIT_MAX,
};
use crate::rate_limit::Clock;
use crate::refusal::{Refusal, Scope};

/// How often leases and waits are checked. The timer runs only while a call waits.
const TICK: Duration = Duration::from_millis(25);

/// From the highest to the lowest (P7). Validation ranks above them all by not passing through the gate.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Priority {
    /// Never waits, but leaves less room for pairings.
    Unlink,
    Renew,
    /// A step of a pairing that has been admitted.
    InProgress,
    NewPairing,
    Listing,
}

impl Priority {
    pub const ALL: [Self; 5] = [Self::Unlink, Self::Renew, Self::InProgress, Self::NewPairing, Self::Listing];

    /// The metric label.
    pub fn name(self) -> &'static str {
        match self {
            Self::Unlink => "unlink",
            Self::Renew => "renew",
            Self::InProgress => "in_progress",
            Self::NewPairing => "new_pairing",
            Self::Listing => "listing",
        }
    }

    fn is_write(self) -> bool {
        !matches!(self, Self::Renew | Self::Listing)
    }

    fn queued_max(self) -> usize {
        if self < Self::NewPairing { PROTECTED_QUEUED_MAX } else { SHEDDABLE_QUEUED_MAX }
    }

    fn wait_max(self) -> Duration {
        if self < Self::NewPairing { PROTECTED_WAIT_MAX } else { SHEDDABLE_WAIT_MAX }
    }

    fn retry_after(self) -> Duration {
        Duration::from_millis(if self < Self::NewPairing { 250 } else { 1_000 })
    }
}

#[derive(Clone, Debug)]
pub struct Call {
    pub shard: u32,
    pub priority: Priority,
    pub flow: Flow,
    /// The call is refused if it still waits at this time, or at its priority's limit.
    pub deadline: Instant,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct GateStatus {
    /// The node's adaptive limit on concurrent writes.
    pub limit: usize,
    pub writes: usize,
    pub queued: usize,
}

pub struct Gate {
    scheduler: Arc<Mutex<Scheduler>>,
    passes: Mutex<Expiring<Key, ()>>,
    clock: Clock,
}

/// A call's place in a queue, and then among the running calls. Dropping it gives up either.
#[must_use]
pub struct Permit<'a> {
    gate: &'a Gate,
    id: u64,
}

impl Drop for Permit<'_> {
    fn drop(&mut self) {
        self.gate.scheduler.lock().leave(self.id, Instant::now());
    }
}

impl Gate {
    pub fn new(config: &Config, clock: Clock) -> Self {
        let scheduler = Arc::new(Mutex::new(Scheduler::new(config.latency_factor, clock.clone())));
        Self { scheduler, passes: Mutex::new(Expiring::new(PASSES_MAX)), clock }
    }

    /// Waits until the call may start. Cancel-safe.
    pub async fn enter(&self, call: Call) -> Result<Permit<'_>, Refusal> {
        let priority = call.priority;
        let (id, decision, needs_timer) = {
            let mut scheduler = self.scheduler.lock();
            let (id, decision) = scheduler.arrive(call, Instant::now());
            let needs_timer = decision.is_some() && !std::mem::replace(&mut scheduler.has_timer, true);
            (id, decision, needs_timer)
        };
        let permit = Permit { gate: self, id };
        if needs_timer {
            tokio::spawn(run_timer(Arc::downgrade(&self.scheduler)));
        }
        if let Some(decision) = decision {
            decision.await.unwrap_or(Err(Refusal { scope: Scope::Node, retry_after: priority.retry_after() }))?;
        }
        Ok(permit)
    }

    /// Runs a write and adapts the limits to its latency. `log_index` finds its position in the shard's log, or 0 if it
    /// was not committed. Refusals and stored replies are much faster than commits, so they are not measured.
    pub async fn measure<T>(&self, shard: u32, write: impl Future<Output = T>, log_index: impl Fn(&T) -> u64) -> T {
        self.measure_lingering(shard, false, write, log_index).await
    }

    /// Like [`Self::measure`], for a write that its leader `may_linger` on. A leader does so only while it has no other
    /// write, so a write that starts alone is no sign of overload, however long it takes.
    pub async fn measure_lingering<T>(
        &self,
        shard: u32,
        may_linger: bool,
        write: impl Future<Output = T>,
        log_index: impl Fn(&T) -> u64,
    ) -> T {
        let started = Instant::now();
        let (known_index, measured) = self.scheduler.lock().start_measuring(shard);
        let may_have_lingered = may_linger && measured.is_alone();
        let result = write.await;
        let log_index = log_index(&result);
        if log_index > known_index {
            let commit = Commit { log_index, latency: started.elapsed(), may_have_lingered };
            self.scheduler.lock().observe_commit(shard, commit, Instant::now());
        }
        result
    }

    /// Limits new pairings to this rate over all shards, in the order of the fair queues. `None` ends the throttle.
    pub fn set_incident_rate(&self, per_second: Option<NonZeroU32>) {
        self.scheduler.lock().set_incident_rate(per_second);
    }

    /// Records that a real user scanned a ticket of this app version, so that invented versions cannot take its share.
    pub fn observe_version(&self, version: &[u8]) {
        self.scheduler.lock().observe_version(version);
    }

    /// Records that `device` won a place but only fetched a nonce with it.
    pub fn give_pass(&self, device: &[u8]) {
        let ttl_ms = u64::try_from(PASS_TTL.as_millis()).unwrap_or(0);
        self.passes.lock().insert(device.into(), (), self.clock.now_ms() + ttl_ms);
    }

    /// Whether `device` has a pass. It can be used once.
    pub fn take_pass(&self, device: &[u8]) -> bool {
        let mut passes = self.passes.lock();
        passes.remove_expired(self.clock.now_ms());
        passes.remove(&device.into()).is_some()
    }

    /// The part of a commit's `latency` that load has caused. `None` until the shard's usual latency is known.
    pub fn commit_delay(&self, shard: u32, latency: Duration) -> Option<Duration> {
        self.scheduler.lock().unloaded_latency(shard).map(|unloaded| latency.saturating_sub(unloaded))
    }

    /// Whether the shard seems to have no leader, so that a wait for it is no sign of overload.
    pub fn is_stalled(&self, shard: u32) -> bool {
        self.scheduler.lock().is_stalled(shard)
    }

    pub fn status(&self) -> GateStatus {
        self.scheduler.lock().status()
    }
}

async fn run_timer(scheduler: Weak<Mutex<Scheduler>>) {
    loop {
        tokio::time::sleep(TICK).await;
        let Some(scheduler) = scheduler.upgrade() else { return };
        let mut scheduler = scheduler.lock();
        scheduler.has_timer = scheduler.tick(Instant::now());
        if !scheduler.has_timer {
            return;
        }
    }
}
