//! The CPU time and memory of a system's nodes and of its gateway.

use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::print_status;
use super::procfs::{anonymous_bytes, cpu_seconds, own_cpu_seconds};

/// Nodes are idle when they use less than `IDLE_CORES_MAX` over this interval. A compaction uses a whole core.
const IDLE_INTERVAL: Duration = Duration::from_millis(200);
const IDLE_CORES_MAX: f64 = 0.25;

/// An amount of CPU time or memory. A system without a gateway has none there.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Cost {
    pub(crate) nodes: f64,
    pub(crate) gateway: f64,
}

impl Cost {
    pub(crate) fn total(self) -> f64 {
        self.nodes + self.gateway
    }

    pub(crate) fn plus(self, other: Self) -> Self {
        Self { nodes: self.nodes + other.nodes, gateway: self.gateway + other.gateway }
    }

    pub(crate) fn minus(self, other: Self) -> Self {
        Self { nodes: self.nodes - other.nodes, gateway: self.gateway - other.gateway }
    }

    pub(crate) fn times(self, factor: f64) -> Self {
        Self { nodes: self.nodes * factor, gateway: self.gateway * factor }
    }

    pub(crate) fn per(self, count: f64) -> Self {
        self.times(count.recip())
    }
}

/// What the servers used during one measurement.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Usage {
    pub(crate) seconds: f64,
    pub(crate) cpu_us_per_s: Cost,
    /// That of [`Meter::control`].
    control_us_per_s: f64,
    /// At the end.
    pub(crate) memory_kib: Cost,
    pub(crate) generator_cores: f64,
}

impl Usage {
    /// The CPU time beyond that of a steady background load.
    pub(crate) fn cpu_us_above(&self, background: &Self) -> Cost {
        self.rate_above(background).times(self.seconds)
    }

    /// The same in µs per second.
    pub(crate) fn rate_above(&self, background: &Self) -> Cost {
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
pub(crate) struct Meter {
    pub(crate) nodes: Vec<u32>,
    pub(crate) gateway: Option<u32>,
    /// The nodes of an idle cluster, if any. The cost of the background load varies with the machine's speed, and these
    /// show by how much.
    pub(crate) control: Vec<u32>,
}

impl Meter {
    pub(crate) fn new(nodes: Vec<u32>) -> Self {
        Self { nodes, gateway: None, control: Vec::new() }
    }

    /// Leaves out the program's code, which is paged in at its first use, however few devices there are.
    fn memory_kib(&self) -> Cost {
        let kib = |pids: &[u32]| pids.iter().copied().filter_map(anonymous_bytes).sum::<u64>() as f64 / 1024.0;
        Cost { nodes: kib(&self.nodes), gateway: kib(self.gateway.as_slice()) }
    }

    /// Measures `work`, and prints a progress line with the process ids, for a profiler.
    pub(crate) async fn measure<T>(&self, name: &str, work: impl Future<Output = T>) -> (T, Usage) {
        print_status(&format!("start {name}; nodes {:?}, gateway {:?}", self.nodes, self.gateway.as_slice()));
        let before = self.cpu_seconds();
        let started = Instant::now();
        let result = work.await;
        let seconds = started.elapsed().as_secs_f64();
        let after = self.cpu_seconds();
        let [nodes, gateway, control, generator] = std::array::from_fn(|at| (after[at] - before[at]) / seconds);
        let usage = Usage {
            seconds,
            cpu_us_per_s: Cost { nodes, gateway }.times(1e6),
            control_us_per_s: control * 1e6,
            memory_kib: self.memory_kib(),
            generator_cores: generator,
        };
        print_status(&format!("end   {name}: {usage}"));
        (result, usage)
    }

    fn cpu_seconds(&self) -> [f64; 4] {
        [cpu_seconds(&self.nodes), cpu_seconds(self.gateway.as_slice()), cpu_seconds(&self.control), own_cpu_seconds()]
    }

    /// Measures for `length` without adding load.
    pub(crate) async fn rest(&self, name: &str, length: Duration) -> Usage {
        self.measure(name, async { sleep(length).await }).await.1
    }

    /// Waits until the nodes are idle, but no longer than `limit`. Returns the CPU seconds that they used until then.
    pub(crate) async fn wait_idle(&self, limit: Duration) -> f64 {
        let deadline = Instant::now() + limit;
        let first = cpu_seconds(&self.nodes);
        let mut busy = first;
        while Instant::now() < deadline {
            sleep(IDLE_INTERVAL).await;
            let used = cpu_seconds(&self.nodes);
            if used - busy < IDLE_CORES_MAX * IDLE_INTERVAL.as_secs_f64() {
                break;
            }
            busy = used;
        }
        busy - first
    }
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
