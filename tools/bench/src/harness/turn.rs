//! Measures one of several systems that share a machine, and keeps their background work apart.

use std::time::Duration;

use tokio::time::Instant;

use super::{Measurement, measure, print_status};
use crate::loadgen::cpu::CpuTimer;
use crate::loadgen::stats::CallStats;

/// Processes are idle when they use less than `IDLE_CORES_MAX` over this interval. A compaction uses a whole core.
const IDLE_INTERVAL: Duration = Duration::from_millis(100);
const IDLE_CORES_MAX: f64 = 0.25;
/// After this long, work goes on although the processes are not idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

pub(crate) struct Turn {
    /// Names the measurement in the progress lines.
    pub(crate) label: String,
    /// The processes of the other systems.
    pub(crate) others: Vec<u32>,
}

impl Turn {
    /// Waits until all systems are idle, measures `run`, and then charges to it whatever `pids` do until they are idle
    /// again.
    pub(crate) async fn measure(
        &self,
        pids: Vec<u32>,
        run: impl Future<Output = anyhow::Result<CallStats>>,
    ) -> anyhow::Result<Measurement> {
        wait_idle(&[&pids[..], &self.others[..]].concat()).await;
        let listed: Vec<_> = pids.iter().map(u32::to_string).collect();
        print_status(&format!("start {}; pids {}", self.label, listed.join(",")));
        let others = CpuTimer::start(self.others.clone());
        let mut measurement = measure(pids.clone(), run).await?;
        measurement.cpu.others_s = others.stop().servers_s;
        measurement.cpu.deferred_s = wait_idle(&pids).await;
        Ok(measurement)
    }
}

/// Returns the CPU seconds that the processes used before their first idle interval.
pub(crate) async fn wait_idle(pids: &[u32]) -> f64 {
    let deadline = Instant::now() + IDLE_TIMEOUT;
    let mut busy_s = 0.0;
    while Instant::now() < deadline {
        let timer = CpuTimer::start(pids.to_vec());
        tokio::time::sleep(IDLE_INTERVAL).await;
        let usage = timer.stop();
        if usage.server_cores() < IDLE_CORES_MAX {
            break;
        }
        busy_s += usage.servers_s;
    }
    busy_s
}
