//! The two ways to drive load. A closed loop keeps a fixed number of calls in flight. An open loop starts calls on a
//! schedule even if the system falls behind, and its latencies count from the scheduled start.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use hdrhistogram::Histogram;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep_until};

/// The first 1/N of a closed loop's calls are a warm-up.
const WARMUP_DIVISOR: usize = 10;
const LATENCY_MAX: Duration = Duration::from_hours(2);

/// Holds microseconds, with three significant digits.
pub(crate) struct Latencies(RefCell<Histogram<u64>>);

impl Default for Latencies {
    fn default() -> Self {
        let histogram = Histogram::new_with_max(LATENCY_MAX.as_micros() as u64, 3);
        Self(RefCell::new(histogram.unwrap_or_else(|_| unreachable!("the bounds are valid"))))
    }
}

impl Latencies {
    pub(crate) fn record(&self, latency: Duration) {
        self.0.borrow_mut().saturating_record(latency.as_micros() as u64);
    }

    pub(crate) fn record_since(&self, start: Instant) {
        self.record(start.elapsed());
    }

    pub(crate) fn count(&self) -> usize {
        self.0.borrow().len() as usize
    }

    /// The lowest latency that this share of all does not exceed.
    pub(crate) fn quantile(&self, share: f64) -> Option<Duration> {
        (self.count() > 0).then(|| Duration::from_micros(self.0.borrow().value_at_quantile(share)))
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum RunLength {
    Calls(usize),
    /// Start calls for this long.
    Time(Duration),
}

/// The result of a closed loop.
pub(crate) struct Throughput {
    /// All calls. The other fields leave out the warm-up, and the end, when fewer calls are in flight.
    pub(crate) calls: usize,
    pub(crate) per_second: f64,
    pub(crate) latencies: Latencies,
}

/// `call` gets a worker number, which is unique among the calls in flight, and the number of the call. The loop fails
/// if a call does, because a system that refuses calls looks fast.
pub(crate) async fn closed_loop(
    in_flight: usize,
    length: RunLength,
    call: impl AsyncFn(usize, usize) -> anyhow::Result<()>,
) -> anyhow::Result<Throughput> {
    let started = Instant::now();
    let count = Cell::new(0);
    let finished = RefCell::new(Vec::new());
    let goes_on = || match length {
        RunLength::Calls(calls) => count.get() < calls,
        RunLength::Time(time) => started.elapsed() < time,
    };
    let workers = (0..in_flight).map(async |worker| {
        while goes_on() {
            let sent = started.elapsed();
            call(worker, count.replace(count.get() + 1)).await?;
            finished.borrow_mut().push((sent, started.elapsed()));
        }
        anyhow::Ok(())
    });
    future::try_join_all(workers).await?;
    Ok(Throughput::of(&finished.into_inner(), in_flight))
}

impl Throughput {
    /// `calls` has the start and the end of each call, in the order of their ends.
    fn of(calls: &[(Duration, Duration)], in_flight: usize) -> Self {
        let last_start = calls.iter().map(|(sent, _)| *sent).max().unwrap_or_default();
        let warm_up = calls.len() / WARMUP_DIVISOR;
        let steady_end = calls.partition_point(|(_, ended)| *ended <= last_start);
        let (from, measured) = match calls.get(warm_up..steady_end) {
            Some([(_, from), rest @ ..]) if warm_up >= in_flight => (*from, rest),
            // So few calls end in waves, and a part of the run would misstate their rate.
            _ => (Duration::ZERO, calls),
        };
        let until = measured.last().map_or(from, |(_, ended)| *ended);
        let latencies = Latencies::default();
        measured.iter().for_each(|(sent, ended)| latencies.record(*ended - *sent));
        Self { calls: calls.len(), per_second: measured.len() as f64 / (until - from).as_secs_f64(), latencies }
    }
}

/// Starts operations at random times, as long as `is_due` accepts the time since the start, and waits for them. Each
/// gets its scheduled start. There is no warm-up, which would hide the worst moments of a restart.
pub(crate) async fn open_loop(
    per_second: f64,
    seed: u64,
    is_due: impl Fn(Duration) -> bool,
    operation: impl AsyncFn(Instant),
) {
    let started = Instant::now();
    let starts = stream::iter(poisson_arrivals(per_second, seed)).take_while(|at| future::ready(is_due(*at)));
    let due = starts.then(|at| async move {
        // A timer takes up to a millisecond even if it is due, which would limit the rate.
        if at > started.elapsed() {
            sleep_until(started + at).await;
        }
        started + at
    });
    due.for_each_concurrent(None, |scheduled| operation(scheduled)).await;
}

fn poisson_arrivals(per_second: f64, seed: u64) -> impl Iterator<Item = Duration> {
    let mut rng = StdRng::seed_from_u64(seed);
    let mut seconds = 0.0;
    std::iter::from_fn(move || {
        seconds -= (1.0 - rng.random::<f64>()).ln() / per_second;
        Duration::try_from_secs_f64(seconds).ok()
    })
}

#[cfg(test)]
mod tests {
    use tokio::time::sleep;

    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test(start_paused = true)]
    async fn closed_loop_leaves_out_the_warm_up_and_the_last_calls() {
        let call = async |_, number| {
            sleep(if (4..996).contains(&number) { 2 * MS } else { 500 * MS }).await;
            Ok(())
        };
        let throughput = closed_loop(2, RunLength::Calls(998), call).await.unwrap();
        assert_eq!((throughput.calls, throughput.latencies.quantile(1.0)), (998, Some(2 * MS)));
        assert!((990.0..1_010.0).contains(&throughput.per_second), "{}", throughput.per_second);
    }

    #[tokio::test(start_paused = true)]
    async fn closed_loop_with_few_waves_of_calls_measures_them_all() {
        let call = async |_, _| {
            sleep(500 * MS).await;
            Ok(())
        };
        assert_eq!(closed_loop(50, RunLength::Calls(150), call).await.unwrap().per_second, 100.0);
    }

    #[tokio::test]
    async fn one_failed_call_fails_a_closed_loop() {
        let call = async |_, number| if number == 7 { anyhow::bail!("BUSY") } else { Ok(()) };
        assert_eq!(closed_loop(2, RunLength::Calls(20), call).await.err().unwrap().to_string(), "BUSY");
    }

    #[tokio::test(start_paused = true)]
    async fn open_loop_keeps_its_rate_during_a_stall_and_charges_it_to_every_call() {
        let latencies = Latencies::default();
        let stall_end = Instant::now() + 10_000 * MS;
        let call = async |scheduled| {
            sleep_until(stall_end).await;
            latencies.record_since(scheduled);
        };
        open_loop(1_000.0, 7, |at| at < 10_000 * MS, call).await;
        assert!((9_700..10_300).contains(&latencies.count()), "{} calls", latencies.count());
        assert!((4_800..5_200).contains(&latencies.quantile(0.5).unwrap().as_millis()));
    }
}
