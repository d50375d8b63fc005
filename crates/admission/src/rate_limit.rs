//! A keyed rate limit: `governor`'s GCRA on the injected clock, over a bounded table that supports refunds.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use governor::middleware::NoOpMiddleware;
use governor::nanos::Nanos;
use governor::state::StateStore;
use governor::{Quota, RateLimiter};
use parking_lot::Mutex;

use crate::Key;
use crate::expiring::Expiring;
use crate::limits::RATE_KEYS_MAX;
use crate::refusal::{Refusal, Scope};

/// The node's monotonic clock.
#[derive(Clone)]
pub struct Clock(Arc<dyn Fn() -> u64 + Send + Sync>);

impl Clock {
    pub fn new(monotonic_ms: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self(Arc::new(monotonic_ms))
    }

    pub(crate) fn now_ms(&self) -> u64 {
        (self.0)()
    }

    /// Follows `tokio::time`, which tests pause.
    #[cfg(test)]
    pub(crate) fn tokio() -> Self {
        let started = tokio::time::Instant::now();
        Self::new(move || u64::try_from(started.elapsed().as_millis()).unwrap())
    }
}

impl governor::clock::Clock for Clock {
    type Instant = Nanos;

    fn now(&self) -> Nanos {
        Nanos::from(self.now_ms().saturating_mul(1_000_000))
    }
}

#[derive(Clone, PartialEq, Eq, Hash)]
struct Access {
    key: Key,
    is_dry_run: bool,
}

/// For each key, the time in nanoseconds at which its budget is full again. An absent key has a full budget, so
/// flooding the table can refuse nobody.
#[derive(Clone)]
struct Table(Arc<Mutex<Expiring<Key, ()>>>);

impl StateStore for Table {
    type Key = Access;

    fn measure_and_replace<T, F, E>(&self, access: &Access, decide: F) -> Result<T, E>
    where
        F: Fn(Option<Nanos>) -> Result<(T, Nanos), E>,
    {
        let mut table = self.0.lock();
        let (outcome, full_at) = decide(table.expiry(&access.key).map(Nanos::from))?;
        if !access.is_dry_run {
            table.insert(access.key.clone(), (), full_at.as_u64());
        }
        Ok(outcome)
    }
}

/// A rate for each key. It tracks [`RATE_KEYS_MAX`] keys.
pub struct RateLimit {
    scope: Scope,
    limiter: RateLimiter<Access, Table, Clock, NoOpMiddleware<Nanos>>,
    table: Table,
    /// The time that one attempt takes to replenish.
    interval: Nanos,
}

impl RateLimit {
    /// `None` for a rate of 0, which means no limit.
    pub fn per_minute(scope: Scope, rate: u32, clock: &Clock) -> Option<Self> {
        Some(Self::new(scope, Quota::per_minute(NonZeroU32::new(rate)?), clock))
    }

    pub(crate) fn per_second(scope: Scope, rate: NonZeroU32, clock: &Clock) -> Self {
        Self::new(scope, Quota::per_second(rate), clock)
    }

    pub fn with_burst(scope: Scope, per_second: NonZeroU32, burst: NonZeroU32, clock: &Clock) -> Self {
        Self::new(scope, Quota::per_second(per_second).allow_burst(burst), clock)
    }

    fn new(scope: Scope, quota: Quota, clock: &Clock) -> Self {
        let table = Table(Arc::new(Mutex::new(Expiring::new(RATE_KEYS_MAX))));
        let limiter = RateLimiter::new(quota, table.clone(), clock.clone());
        Self { scope, limiter, table, interval: quota.replenish_interval().into() }
    }

    /// Fails if [`Self::charge`] would. Changes nothing.
    pub(crate) fn check(&self, key: &[u8]) -> Result<(), Refusal> {
        self.decide(&Access { key: key.into(), is_dry_run: true })
    }

    /// Counts one attempt of `key`, unless its budget is used up.
    pub fn charge(&self, key: &[u8]) -> Result<(), Refusal> {
        self.decide(&Access { key: key.into(), is_dry_run: false })
    }

    pub(crate) fn refund(&self, key: &[u8]) {
        let key = Key::from(key);
        let mut table = self.table.0.lock();
        if let Some(full_at) = table.expiry(&key) {
            table.insert(key, (), full_at.saturating_sub(self.interval.as_u64()));
        }
    }

    fn decide(&self, access: &Access) -> Result<(), Refusal> {
        self.limiter.check_key(access).map_err(|refused| {
            let wait = refused.wait_time_from(governor::clock::Clock::now(self.limiter.clock()));
            // The clock counts whole milliseconds.
            let wait_ms = u64::try_from(wait.as_nanos().div_ceil(1_000_000)).unwrap_or(u64::MAX);
            Refusal { scope: self.scope, retry_after: Duration::from_millis(wait_ms.max(1)) }
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn limit(rate: u32) -> RateLimit {
        RateLimit::per_minute(Scope::Device, rate, &Clock::tokio()).unwrap()
    }

    fn drain(limit: &RateLimit, key: &[u8]) -> usize {
        (0..1_000).take_while(|_| limit.charge(key).is_ok()).count()
    }

    #[tokio::test(start_paused = true)]
    async fn burst_is_followed_by_the_steady_rate() {
        let limit = limit(7);
        assert_eq!((limit.check(b"a"), drain(&limit, b"a"), drain(&limit, b"b")), (Ok(()), 7, 7));
        let refusal = limit.check(b"a").unwrap_err();
        assert_eq!(refusal, Refusal { scope: Scope::Device, retry_after: Duration::from_millis(8_572) });
        tokio::time::advance(refusal.retry_after).await;
        assert_eq!(drain(&limit, b"a"), 1);
        limit.refund(b"a");
        assert_eq!(drain(&limit, b"a"), 1);
        tokio::time::advance(Duration::from_secs(3_600)).await;
        limit.refund(b"a");
        assert_eq!(drain(&limit, b"a"), 7, "neither time nor a refund raises the burst");
    }

    #[tokio::test(start_paused = true)]
    async fn flooding_the_table_refuses_nobody_and_frees_nobody() {
        let limit = limit(5);
        drain(&limit, b"heavy");
        assert!((0..RATE_KEYS_MAX + 100).all(|key| limit.charge(&key.to_be_bytes()).is_ok()));
        assert_eq!(limit.table.0.lock().len(), RATE_KEYS_MAX);
        assert_eq!((drain(&limit, b"heavy"), drain(&limit, b"newcomer")), (0, 5));
    }
}
