//! The CPU time and memory of a system's nodes and of its gateway, and the schedule of an open-loop load.

use std::cell::RefCell;
use std::time::Duration;

use futures::{StreamExt as _, future, stream};
use tokio::time::{Instant, sleep, sleep_until};

use crate::harness::print_status;
use crate::loadgen::cpu::{CpuTimer, anonymous_bytes};
use crate::loadgen::schedule::{Arrivals, Schedule};
use crate::loadgen::stats::CallStats;

/// An amount of CPU time or memory. A system without a gateway has none there.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(super) struct Cost {
    pub(super) nodes: f64,
    pub(super) gateway: f64,
}

impl Cost {
    pub(super) fn total(self) -> f64 {
        self.nodes + self.gateway
    }

    pub(super) fn plus(self, other: Self) -> Self {
        self.minus(other.times(-1.0))
    }

    pub(super) fn minus(self, other: Self) -> Self {
        Self { nodes: self.nodes - other.nodes, gateway: self.gateway - other.gateway }
    }

    pub(super) fn times(self, factor: f64) -> Self {
        Self { nodes: self.nodes * factor, gateway: self.gateway * factor }
    }

    pub(super) fn per(self, count: f64) -> Self {
        self.times(count.recip())
    }
}

/// What the servers used during one measurement.
#[derive(Clone, Copy, Debug)]
pub(super) struct Usage {
    pub(super) seconds: f64,
    pub(super) cpu_us_per_s: Cost,
    /// That of [`Meter::control`].
    pub(super) control_us_per_s: f64,
    /// At the end.
    pub(super) memory_kib: Cost,
    pub(super) generator_cores: f64,
}

impl Usage {
    /// The CPU time beyond that of a steady background load.
    pub(super) fn cpu_us_above(&self, background: &Self) -> Cost {
        self.rate_above(background).times(self.seconds)
    }

    /// The same in µs per second.
    pub(super) fn rate_above(&self, background: &Self) -> Cost {
        let drift = Cost { nodes: self.control_us_per_s - background.control_us_per_s, gateway: 0.0 };
        self.cpu_us_per_s.minus(background.cpu_us_per_s).minus(drift)
    }
}

impl std::fmt::Display for Usage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let cores = self.cpu_us_per_s.per(1e6);
        let mib = self.memory_kib.per(1024.0);
        write!(
            f,
            "{:.0} s; nodes {:.3} cores, {:.0} MiB; gateway {:.3} cores, {:.0} MiB; generator {:.2} cores",
            self.seconds, cores.nodes, mib.nodes, cores.gateway, mib.gateway, self.generator_cores
        )
    }
}

/// The process ids of a system.
pub(super) struct Meter {
    pub(super) nodes: Vec<u32>,
    pub(super) gateway: Option<u32>,
    /// The nodes of an idle cluster, if any. The cost of the background load varies with the machine's speed, and these
    /// show by how much.
    pub(super) control: Vec<u32>,
}

impl Meter {
    pub(super) fn new(nodes: Vec<u32>, gateway: Option<u32>) -> Self {
        Self { nodes, gateway, control: Vec::new() }
    }

    /// Leaves out the program's code, which is paged in at its first use, however few devices there are.
    pub(super) fn memory_kib(&self) -> Cost {
        let kib = |pids: &[u32]| pids.iter().copied().filter_map(anonymous_bytes).sum::<u64>() as f64 / 1024.0;
        Cost { nodes: kib(&self.nodes), gateway: kib(self.gateway.as_slice()) }
    }

    /// Measures `work`, and prints a progress line with the process ids, for a profiler.
    pub(super) async fn measure<T>(&self, name: &str, work: impl Future<Output = T>) -> (T, Usage) {
        let gateway = self.gateway.as_slice().to_vec();
        print_status(&format!("start {name}; nodes {:?}, gateway {gateway:?}", self.nodes));
        let timers = [self.nodes.clone(), gateway, self.control.clone()].map(CpuTimer::start);
        let result = work.await;
        let [nodes, gateway, control] = timers.map(CpuTimer::stop);
        let usage = Usage {
            seconds: nodes.wall.as_secs_f64(),
            cpu_us_per_s: Cost { nodes: nodes.server_cores(), gateway: gateway.server_cores() }.times(1e6),
            control_us_per_s: control.server_cores() * 1e6,
            memory_kib: self.memory_kib(),
            generator_cores: nodes.generator_cores(),
        };
        print_status(&format!("end   {name}: {usage}"));
        (result, usage)
    }

    /// Waits for `settling`, and then measures for `length` without adding load.
    pub(super) async fn rest(&self, name: &str, settling: Duration, length: Duration) -> Usage {
        sleep(settling).await;
        self.measure(name, async { sleep(length).await }).await.1
    }
}

/// The latencies of operations that run at the same time.
pub(super) struct Timings(RefCell<CallStats>);

impl Timings {
    pub(super) fn new() -> anyhow::Result<Self> {
        Ok(Self(CallStats::new()?.into()))
    }

    pub(super) fn record_since(&self, start: Instant) {
        self.0.borrow_mut().record(start.elapsed(), None);
    }

    pub(super) fn stats(&self) -> CallStats {
        self.0.borrow().clone()
    }
}

/// Starts operations at random times, as long as `is_due` accepts the time since the first call, and waits for them.
/// Each gets its scheduled start. Unlike [`crate::loadgen::driver::drive`] this has no warm-up, which would hide the
/// worst moments of a restart.
pub(super) async fn arrivals(
    per_second: f64,
    seed: u64,
    is_due: impl Fn(Duration) -> bool,
    operation: impl AsyncFn(Instant),
) {
    let started = Instant::now();
    let starts = stream::iter(Schedule::new(Arrivals::Poisson, per_second, seed).starts());
    let starts = starts.take_while(|at| future::ready(is_due(*at)));
    let due = starts.then(|at| async move {
        // A timer takes up to a millisecond even if it is due, which would limit the rate.
        if at > started.elapsed() {
            sleep_until(started + at).await;
        }
        started + at
    });
    due.for_each_concurrent(None, |scheduled| operation(scheduled)).await;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_is_subtracted_at_its_rate() {
        let usage = |seconds, nodes, gateway| Usage {
            seconds,
            cpu_us_per_s: Cost { nodes, gateway },
            control_us_per_s: 0.0,
            memory_kib: Cost::default(),
            generator_cores: 0.0,
        };
        let above = usage(60.0, 500.0, 100.0).cpu_us_above(&usage(30.0, 100.0, 50.0));
        assert_eq!(above.per(4.0), Cost { nodes: 6_000.0, gateway: 750.0 });
        let slower = Usage { control_us_per_s: 30.0, ..usage(1.0, 140.0, 60.0) };
        assert_eq!(slower.rate_above(&usage(1.0, 100.0, 50.0)), Cost { nodes: 10.0, gateway: 10.0 });
    }
}
