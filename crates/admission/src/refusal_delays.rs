//! Delays refusals. A client that ignores the retry delay cannot retry before it has the reply, and a waiting call
//! costs memory but no processor time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::limits::{DELAYED_REFUSALS_MAX, REFUSAL_DELAY_MAX};
use crate::refusal::{Refusal, Scope};

/// Each delayed refusal lengthens the next delay by this much, so a fixed number of clients gets about 250 refusals per
/// second in total, however large the number is.
const DELAY_PER_REFUSAL: Duration = Duration::from_millis(4);
const DELAY_MIN: Duration = Duration::from_millis(50);
/// Delays end at multiples of this, so that the replies to one connection share a write.
const RELEASE_INTERVAL_MS: u128 = 20;

/// A number of calls, with a bound.
#[derive(Debug)]
struct Count {
    calls: AtomicUsize,
    max: usize,
}

struct Counted<'a>(&'a Count);

impl Count {
    fn new(max: usize) -> Self {
        Self { calls: AtomicUsize::new(0), max }
    }

    fn get(&self) -> usize {
        self.calls.load(Ordering::Relaxed)
    }

    fn add(&self) -> Counted<'_> {
        self.calls.fetch_add(1, Ordering::Relaxed);
        Counted(self)
    }

    fn try_add(&self) -> Option<Counted<'_>> {
        let counted = self.add();
        (self.get() <= self.max).then_some(counted)
    }
}

impl Drop for Counted<'_> {
    fn drop(&mut self) {
        self.0.calls.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The calls that are queued or delayed on one HTTP/2 connection. Refusals are not delayed while those take seven
/// eighths of its streams, because the connection's validations would wait for a free stream.
#[derive(Clone, Debug)]
pub struct ConnectionLoad(Arc<Count>);

impl ConnectionLoad {
    pub fn new(streams_max: u32) -> Self {
        Self(Arc::new(Count::new(streams_max as usize * 7 / 8)))
    }

    /// Counts a queued call until the result is dropped.
    pub fn enter(&self) -> impl Sized + Send {
        self.0.add()
    }
}

pub struct RefusalDelays {
    delayed: Count,
    sequence: AtomicU32,
    started: Instant,
}

impl Default for RefusalDelays {
    fn default() -> Self {
        Self { delayed: Count::new(DELAYED_REFUSALS_MAX), sequence: AtomicU32::new(0), started: Instant::now() }
    }
}

impl RefusalDelays {
    /// Delays the refusal of a call that `arrived` earlier, at most until `deadline`. Returns the refusal with the
    /// delay that remains.
    pub async fn delay(
        &self,
        refusal: Refusal,
        (arrived, deadline): (Instant, Instant),
        connection: Option<&ConnectionLoad>,
    ) -> Refusal {
        let now = Instant::now();
        let delay = self.duration();
        // A budget replenishes at a known time. A queue has room only when the others stop calling.
        let is_budget = !matches!(refusal.scope, Scope::Shard | Scope::Node | Scope::Incident);
        let delay = if is_budget { delay.min(refusal.retry_after / 2) } else { delay };
        let until = self.round_down((arrived + delay).min(deadline));
        let places = (self.delayed.try_add(), connection.map(|connection| connection.0.try_add()));
        if until > now && matches!(places, (Some(_), None | Some(Some(_)))) {
            sleep_until(until).await;
        }
        let retry_after = match is_budget {
            true => refusal.retry_after.saturating_sub(now.elapsed()).max(Duration::from_millis(1)),
            false => refusal.retry_after.max(delay),
        };
        Refusal { retry_after, ..refusal }
    }

    /// Varies by up to a third, so that clients that were refused together do not return together.
    fn duration(&self) -> Duration {
        let delayed = u32::try_from(self.delayed.get()).unwrap_or(u32::MAX);
        let longest = DELAY_PER_REFUSAL.saturating_mul(delayed).clamp(DELAY_MIN, REFUSAL_DELAY_MAX);
        let spread = self.sequence.fetch_add(1, Ordering::Relaxed).wrapping_mul(157) % 256;
        longest - longest * spread / (3 * 256)
    }

    fn round_down(&self, time: Instant) -> Instant {
        let ms = time.saturating_duration_since(self.started).as_millis();
        self.started + Duration::from_millis(u64::try_from(ms - ms % RELEASE_INTERVAL_MS).unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use tokio::task::JoinSet;

    use super::*;

    const OVERLOAD: Refusal = Refusal { scope: Scope::Shard, retry_after: Duration::from_secs(1) };

    async fn delay(
        delays: &RefusalDelays,
        refusal: Refusal,
        connection: Option<&ConnectionLoad>,
    ) -> (Duration, Refusal) {
        let now = Instant::now();
        let refusal = delays.delay(refusal, (now, now + Duration::from_secs(30)), connection).await;
        (now.elapsed(), refusal)
    }

    #[tokio::test(start_paused = true)]
    async fn more_clients_cause_no_more_refusals() {
        for clients in [50, 1_500] {
            let delays = Arc::new(RefusalDelays::default());
            let mut tasks = JoinSet::new();
            let started = Instant::now();
            for _ in 0..clients {
                let delays = delays.clone();
                tasks.spawn(async move {
                    let mut refusals = 0;
                    while started.elapsed() < Duration::from_secs(30) {
                        assert!(delay(&delays, OVERLOAD, None).await.0 <= REFUSAL_DELAY_MAX);
                        refusals += 1;
                    }
                    refusals
                });
            }
            let per_second = tasks.join_all().await.into_iter().sum::<u32>() / 30;
            assert!((200..450).contains(&per_second), "{clients} clients: {per_second} refusals per second");
        }
    }

    #[tokio::test(start_paused = true)]
    async fn delay_is_part_of_a_rate_limits_delay() {
        let refusal = Refusal { scope: Scope::Device, retry_after: Duration::from_secs(5) };
        let (delayed, rest) = delay(&RefusalDelays::default(), refusal, None).await;
        assert!(delayed > Duration::ZERO && delayed + rest.retry_after == refusal.retry_after, "{delayed:?} {rest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_delayed_on_a_busy_connection_or_past_the_deadline() {
        let delays = RefusalDelays::default();
        let connection = ConnectionLoad::new(8);
        let now = Instant::now();
        delays.delay(OVERLOAD, (now, now), None).await;
        let queued: Vec<_> = (0..7).map(|_| connection.enter()).collect();
        delay(&delays, OVERLOAD, Some(&connection)).await;
        assert_eq!(now.elapsed(), Duration::ZERO);
        drop(queued);
        assert!(delay(&delays, OVERLOAD, Some(&connection)).await.0 > Duration::ZERO);
    }
}
