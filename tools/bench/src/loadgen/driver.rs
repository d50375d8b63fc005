//! Closed-loop and open-loop load drivers.
//!
//! A closed loop keeps a fixed number of calls in flight. An open loop starts calls on a schedule even if the system
//! falls behind, and measures latency from the scheduled start, which avoids coordinated omission.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use futures::FutureExt as _;
use futures::StreamExt as _;
use futures::stream::FuturesUnordered;
use tokio::time::Instant;

use super::schedule::Schedule;
use super::stats::CallStats;

/// The first 1/N of each run is an unmeasured warm-up.
pub(crate) const WARMUP_DIVISOR: u32 = 10;
/// Concurrency limit of an open loop. Further calls wait, and the wait counts toward their latency.
pub(crate) const OPEN_IN_FLIGHT_MAX: usize = 4_096;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RunLength {
    Calls(u64),
    /// Start calls for this long.
    Time(Duration),
}

#[derive(Clone, Debug)]
pub(crate) enum Pace {
    Closed(usize),
    Open(Schedule),
}

/// On success, the kind of call if the run mixes several. On failure, the label under which the error is counted.
pub(crate) type CallResult = Result<Option<&'static str>, String>;

/// Makes calls until the run is over or `next` returns `None`. Failed calls are counted and not retried. `call`
/// receives a worker number that is unique among the calls in flight.
pub(crate) async fn drive<T>(
    pace: &Pace,
    length: RunLength,
    next: impl Fn() -> Option<T>,
    call: impl AsyncFn(usize, T) -> CallResult,
) -> anyhow::Result<CallStats> {
    match pace {
        Pace::Closed(in_flight) => closed_loop(*in_flight, length, next, call).await,
        Pace::Open(schedule) => open_loop(*schedule, length, next, call).await,
    }
}

async fn closed_loop<T>(
    in_flight: usize,
    length: RunLength,
    next: impl Fn() -> Option<T>,
    call: impl AsyncFn(usize, T) -> CallResult,
) -> anyhow::Result<CallStats> {
    let window = RefCell::new(MeasurementWindow::new(length, Instant::now())?);
    let workers = (0..in_flight).map(async |worker| {
        loop {
            let sent = Instant::now();
            if !window.borrow_mut().may_start(sent) {
                return;
            }
            let Some(item) = next() else { return window.borrow_mut().close(sent) };
            let result = call(worker, item).await;
            window.borrow_mut().record(Instant::now(), sent, result);
        }
    });
    futures::future::join_all(workers).await;
    Ok(window.into_inner().finish(Instant::now()))
}

async fn open_loop<T>(
    schedule: Schedule,
    length: RunLength,
    next: impl Fn() -> Option<T>,
    call: impl AsyncFn(usize, T) -> CallResult,
) -> anyhow::Result<CallStats> {
    let started_at = Instant::now();
    let stats = RefCell::new(CallStats::new()?);
    let last = Cell::new(started_at);
    let (from, until) = match length {
        RunLength::Calls(calls) => (schedule.expected(calls / u64::from(WARMUP_DIVISOR)), Duration::MAX),
        RunLength::Time(time) => (time / WARMUP_DIVISOR, time),
    };
    let calls =
        if let RunLength::Calls(calls) = length { usize::try_from(calls).unwrap_or(usize::MAX) } else { usize::MAX };
    let timed_call = async |worker: usize, item: T, at: Duration| {
        let result = call(worker, item).await;
        let now = Instant::now();
        let mut stats = stats.borrow_mut();
        last.set(now);
        stats.completed += u64::from(result.is_ok());
        match result {
            Ok(kind) if at >= from => stats.record(now.saturating_duration_since(started_at + at), kind),
            Ok(_) => {}
            Err(name) => stats.record_error(name),
        }
    };
    let mut pending = FuturesUnordered::new();
    for (number, at) in schedule.starts().take(calls).take_while(|at| *at < until).enumerate() {
        let due = started_at + at;
        loop {
            if pending.len() >= OPEN_IN_FLIGHT_MAX {
                pending.next().await;
            } else if Instant::now() >= due {
                break;
            } else {
                tokio::select! {
                    biased;
                    Some(()) = pending.next() => {}
                    () = tokio::time::sleep_until(due) => break,
                }
            }
        }
        let Some(item) = next() else { break };
        pending.push(timed_call(number, item, at));
        // Poll the new call so that it is sent, and keep reading replies even when behind schedule.
        while let Some(Some(())) = pending.next().now_or_never() {}
        tokio::task::yield_now().await;
    }
    while pending.next().await.is_some() {}
    drop(pending);
    let mut stats = stats.into_inner();
    stats.elapsed = last.get().saturating_duration_since(started_at + from);
    Ok(stats)
}

/// The measurement window of a closed loop: from the end of the warm-up until calls stop being started. Only calls that
/// complete within it are measured, which excludes ramp-up and drain.
struct MeasurementWindow {
    length: RunLength,
    started_at: Instant,
    started: u64,
    from: Option<Instant>,
    until: Option<Instant>,
    stats: CallStats,
}

impl MeasurementWindow {
    fn new(length: RunLength, started_at: Instant) -> anyhow::Result<Self> {
        Ok(Self { length, started_at, started: 0, from: None, until: None, stats: CallStats::new()? })
    }

    /// Returns whether another call may start, and counts it if so.
    fn may_start(&mut self, now: Instant) -> bool {
        if self.until.is_some() {
            return false;
        }
        let is_warm = match self.length {
            RunLength::Calls(calls) => {
                if self.started >= calls {
                    self.close(now);
                    return false;
                }
                self.started >= calls / u64::from(WARMUP_DIVISOR)
            }
            RunLength::Time(time) => {
                if now >= self.started_at + time {
                    self.close(self.started_at + time);
                    return false;
                }
                now >= self.started_at + time / WARMUP_DIVISOR
            }
        };
        if is_warm {
            self.from.get_or_insert(now);
        }
        self.started += 1;
        true
    }

    fn close(&mut self, now: Instant) {
        self.until.get_or_insert(now);
    }

    fn record(&mut self, now: Instant, sent: Instant, result: CallResult) {
        let counts = self.from.is_some_and(|from| now > from) && self.until.is_none_or(|until| now <= until);
        self.stats.completed += u64::from(result.is_ok());
        match result {
            Ok(kind) if counts => self.stats.record(now.saturating_duration_since(sent), kind),
            Ok(_) => {}
            Err(name) => self.stats.record_error(name),
        }
    }

    fn finish(mut self, now: Instant) -> CallStats {
        let until = self.until.unwrap_or(now);
        self.stats.elapsed = until.saturating_duration_since(self.from.unwrap_or(until));
        self.stats
    }
}

#[cfg(test)]
mod tests {
    use super::super::schedule::Arrivals;
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[tokio::test]
    async fn closed_loop_calls_each_item_once_within_concurrency() {
        let next = Cell::new(0);
        let pending = Cell::new(0);
        let peak = Cell::new(0);
        let items = || {
            next.set(next.get() + 1);
            (next.get() <= 100).then_some(next.get())
        };
        let call = async |_: usize, item: u32| {
            pending.set(pending.get() + 1);
            peak.set(peak.get().max(pending.get()));
            tokio::task::yield_now().await;
            pending.set(pending.get() - 1);
            if item.is_multiple_of(10) { Err("BUSY".to_owned()) } else { Ok(None) }
        };
        let stats = drive(&Pace::Closed(8), RunLength::Calls(1_000), items, call).await.unwrap();
        assert_eq!((stats.errors["BUSY"], stats.failed(), peak.get(), pending.get()), (10, 10, 8, 0));
        assert!(next.get() > 100, "the driver exhausts the items");
    }

    #[test]
    fn warm_up_and_drain_count_only_errors() {
        let started_at = Instant::now();
        let mut window = MeasurementWindow::new(RunLength::Calls(10), started_at).unwrap();
        assert!(window.may_start(started_at), "warm-up call");
        window.record(started_at + MS, started_at, Ok(None));
        window.record(started_at + MS, started_at, Err("EARLY".into()));
        for _ in 1..10 {
            assert!(window.may_start(started_at + 2 * MS));
        }
        for _ in 0..8 {
            window.record(started_at + 4 * MS, started_at + 2 * MS, Ok(None));
        }
        assert!(!window.may_start(started_at + 6 * MS), "all ten calls have started");
        window.record(started_at + 9 * MS, started_at + 2 * MS, Ok(None));
        let stats = window.finish(started_at + 9 * MS);
        assert_eq!((stats.succeeded(), stats.failed(), stats.elapsed), (8, 1, 4 * MS));
        assert_eq!((stats.per_second(), stats.completed), (2_000.0, 10));
    }

    #[test]
    fn timed_run_ends_at_deadline_despite_late_poll() {
        let started_at = Instant::now();
        let mut window = MeasurementWindow::new(RunLength::Time(100 * MS), started_at).unwrap();
        assert!(window.may_start(started_at));
        assert!(window.may_start(started_at + 20 * MS));
        window.record(started_at + 50 * MS, started_at + 20 * MS, Ok(None));
        assert!(!window.may_start(started_at + 300 * MS));
        assert_eq!(window.finish(started_at + 300 * MS).elapsed, 80 * MS);
    }

    #[tokio::test]
    async fn open_loop_charges_stall_to_all_delayed_calls() {
        let schedule = Schedule::new(Arrivals::Constant, 1_000.0, 1);
        let number = Cell::new(0_u32);
        let next = || Some(number.replace(number.get() + 1));
        let until = Cell::new(None);
        // Nothing completes until 60 ms after the first call, although calls are due every millisecond.
        let call = async |_: usize, _: u32| {
            if until.get().is_none() {
                until.set(Some(Instant::now() + 60 * MS));
            }
            tokio::time::sleep_until(until.get().unwrap()).await;
            Ok(None)
        };
        let stats = drive(&Pace::Open(schedule), RunLength::Calls(40), next, call).await.unwrap();
        assert_eq!((number.get(), stats.succeeded()), (40, 37));
        assert!(stats.quantile_ms(0.0) >= 18.0, "the last call was due at 40 ms: {} ms", stats.quantile_ms(0.0));
        assert!(stats.quantile_ms(0.5) >= 35.0, "the median call waited longer: {} ms", stats.quantile_ms(0.5));
    }
}
