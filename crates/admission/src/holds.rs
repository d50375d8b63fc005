//! Delays refusals. A client that ignores the retry delay cannot retry before it has the reply, and a waiting call
//! costs memory but no processor time.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, AtomicUsize, Ordering};
use std::time::Duration;

use tokio::time::{Instant, sleep_until};

use crate::limits::{HOLD_MAX, HOLDS_MAX};
use crate::refusal::{Refusal, Scope};

/// Each held refusal lengthens the next hold by this much, so a fixed number of clients gets about 250 refusals per
/// second in total, however large the number is.
const HOLD_PER_REFUSAL: Duration = Duration::from_millis(4);
const HOLD_MIN: Duration = Duration::from_millis(50);
/// Holds end at multiples of this, so that the replies to one connection share a write.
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

/// The calls that are queued or held on one HTTP/2 connection. Refusals are not held while those take seven eighths of
/// its streams, because the connection's validations would wait for a free stream.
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

pub struct Holds {
    held: Count,
    sequence: AtomicU32,
    started: Instant,
}

impl Default for Holds {
    fn default() -> Self {
        Self { held: Count::new(HOLDS_MAX), sequence: AtomicU32::new(0), started: Instant::now() }
    }
}

impl Holds {
    /// Delays the refusal of a call that `arrived` earlier, at most until `deadline`. Returns the refusal with the
    /// delay that remains.
    pub async fn hold(
        &self,
        refusal: Refusal,
        (arrived, deadline): (Instant, Instant),
        connection: Option<&ConnectionLoad>,
    ) -> Refusal {
        let (now, hold) = (Instant::now(), self.duration());
        // A budget replenishes at a known time. A queue has room only when the others stop calling.
        let is_budget = !matches!(refusal.scope, Scope::Shard | Scope::Node | Scope::Incident);
        let hold = if is_budget { hold.min(refusal.retry_after / 2) } else { hold };
        let until = self.round_down((arrived + hold).min(deadline));
        let places = (self.held.try_add(), connection.map(|connection| connection.0.try_add()));
        if until > now && matches!(places, (Some(_), None | Some(Some(_)))) {
            sleep_until(until).await;
        }
        let retry_after = match is_budget {
            true => refusal.retry_after.saturating_sub(now.elapsed()).max(Duration::from_millis(1)),
            false => refusal.retry_after.max(hold),
        };
        Refusal { retry_after, ..refusal }
    }

    /// Varies by up to a third, so that clients that were refused together do not return together.
    fn duration(&self) -> Duration {
        let held = u32::try_from(self.held.get()).unwrap_or(u32::MAX);
        let longest = HOLD_PER_REFUSAL.saturating_mul(held).clamp(HOLD_MIN, HOLD_MAX);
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

    async fn hold(holds: &Holds, refusal: Refusal, connection: Option<&ConnectionLoad>) -> (Duration, Refusal) {
        let now = Instant::now();
        let refusal = holds.hold(refusal, (now, now + Duration::from_secs(30)), connection).await;
        (now.elapsed(), refusal)
    }

    #[tokio::test(start_paused = true)]
    async fn more_clients_cause_no_more_refusals() {
        for clients in [50, 1_500] {
            let (holds, mut tasks, started) = (Arc::new(Holds::default()), JoinSet::new(), Instant::now());
            for _ in 0..clients {
                let holds = holds.clone();
                tasks.spawn(async move {
                    let mut refusals = 0;
                    while started.elapsed() < Duration::from_secs(30) {
                        assert!(hold(&holds, OVERLOAD, None).await.0 <= HOLD_MAX);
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
    async fn hold_is_part_of_a_rate_limits_delay() {
        let refusal = Refusal { scope: Scope::Device, retry_after: Duration::from_secs(5) };
        let (held, rest) = hold(&Holds::default(), refusal, None).await;
        assert!(held > Duration::ZERO && held + rest.retry_after == refusal.retry_after, "{held:?} {rest:?}");
    }

    #[tokio::test(start_paused = true)]
    async fn nothing_is_held_on_a_busy_connection_or_past_the_deadline() {
        let (holds, connection, now) = (Holds::default(), ConnectionLoad::new(8), Instant::now());
        holds.hold(OVERLOAD, (now, now), None).await;
        let queued: Vec<_> = (0..7).map(|_| connection.enter()).collect();
        hold(&holds, OVERLOAD, Some(&connection)).await;
        assert_eq!(now.elapsed(), Duration::ZERO);
        drop(queued);
        assert!(hold(&holds, OVERLOAD, Some(&connection)).await.0 > Duration::ZERO);
    }
}
