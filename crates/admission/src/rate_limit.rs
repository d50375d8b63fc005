//! A keyed rate limit on the injected clock, over a bounded table that supports refunds.

use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::Key;
use crate::expiring::Expiring;
use crate::limits::RATE_KEYS_MAX;
use crate::rate::Rate;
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

/// A rate for each key. It tracks [`RATE_KEYS_MAX`] keys.
pub struct RateLimit {
    scope: Scope,
    rate: Rate,
    clock: Clock,
    /// A key expires when its budget is full again. An absent key has a full budget, so flooding the table can refuse
    /// nobody.
    table: Mutex<Expiring<Key, ()>>,
}

impl RateLimit {
    /// `None` for a rate of 0, which means no limit.
    pub fn per_minute(scope: Scope, rate: u32, clock: &Clock) -> Option<Self> {
        let rate = NonZeroU32::new(rate)?;
        Some(Self::new(scope, Rate::new(rate, Duration::from_secs(60)).with_burst(rate), clock))
    }

    pub(crate) fn per_second(scope: Scope, rate: NonZeroU32, clock: &Clock) -> Self {
        Self::with_burst(scope, rate, rate, clock)
    }

    pub fn with_burst(scope: Scope, per_second: NonZeroU32, burst: NonZeroU32, clock: &Clock) -> Self {
        Self::new(scope, Rate::new(per_second, Duration::from_secs(1)).with_burst(burst), clock)
    }

    fn new(scope: Scope, rate: Rate, clock: &Clock) -> Self {
        Self { scope, rate, clock: clock.clone(), table: Mutex::new(Expiring::new(RATE_KEYS_MAX)) }
    }

    /// Fails if [`Self::charge`] would. Changes nothing.
    pub(crate) fn check(&self, key: &[u8]) -> Result<(), Refusal> {
        let key = Key::from(key);
        self.decide(self.table.lock().expiry(&key)).map(drop)
    }

    /// Counts one attempt of `key`, unless its budget is used up.
    pub fn charge(&self, key: &[u8]) -> Result<(), Refusal> {
        let key = Key::from(key);
        let mut table = self.table.lock();
        let full_at = self.decide(table.expiry(&key))?;
        table.insert(key, (), full_at);
        Ok(())
    }

    /// Takes back one attempt of `key`.
    pub fn refund(&self, key: &[u8]) {
        let key = Key::from(key);
        let mut table = self.table.lock();
        if let Some(full_at) = table.expiry(&key) {
            table.insert(key, (), self.rate.refund(full_at));
        }
    }

    /// Returns the budget after one more attempt, if it allows one.
    fn decide(&self, full_at: Option<u64>) -> Result<u64, Refusal> {
        let full_at = full_at.unwrap_or_default();
        let now_ms = self.clock.now_ms();
        match self.rate.wait_ms(full_at, now_ms) {
            0 => Ok(self.rate.charge(full_at, now_ms)),
            wait_ms => Err(Refusal { scope: self.scope, retry_after: Duration::from_millis(wait_ms) }),
        }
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
        assert_eq!(limit.table.lock().len(), RATE_KEYS_MAX);
        assert_eq!((drain(&limit, b"heavy"), drain(&limit, b"newcomer")), (0, 5));
    }
}
