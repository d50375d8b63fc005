//! Finds a time for a measurement between the nodes' state checksums. With a million accounts, these come every few
//! minutes and take most of a core for half a minute, which would hide the cost of a whole fleet.
//!
//! No release reports when a checksum is due, so this file repeats the schedule that they all share.

use std::time::Duration;

const ROUND_MS: u64 = 10_000;
const BYTES_PER_ROUND: u64 = 4 << 20;
const BYTES_PER_SECOND: u64 = 2 << 20;
/// The shards were created together, but the time of each stands still while it has no leader.
const TIME_DIFFERENCE_MS: u64 = 5_000;

struct Schedule {
    period_ms: u64,
    busy_ms: u64,
}

impl Schedule {
    fn new(bytes: u64) -> Self {
        // A checksum pauses for as long as its rate demands, and the work itself comes on top.
        let busy_ms = bytes * 1_000 / BYTES_PER_SECOND * 3 / 2 + 2 * TIME_DIFFERENCE_MS;
        Self { period_ms: ROUND_MS * (bytes / BYTES_PER_ROUND + 1).next_power_of_two(), busy_ms }
    }

    fn is_quiet(&self, from_ms: u64, length_ms: u64) -> bool {
        let position_ms = (from_ms + TIME_DIFFERENCE_MS) % self.period_ms;
        position_ms >= self.busy_ms && position_ms + length_ms <= self.period_ms
    }
}

/// The time until shards of these sizes have no checksum for `length`. It ignores a shard whose gaps are too short,
/// because its checksums are spread over any measurement of that length.
pub(super) fn time_until_gap(shard_bytes: &[u64], shard_time_ms: u64, length: Duration) -> Duration {
    let length_ms = length.as_millis() as u64;
    let schedules = shard_bytes.iter().map(|bytes| Schedule::new(*bytes));
    let schedules: Vec<_> = schedules.filter(|it| it.busy_ms + length_ms <= it.period_ms).collect();
    let longest_ms = schedules.iter().map(|it| it.period_ms).max().unwrap_or(0);
    let is_gap = |wait_ms: &u64| schedules.iter().all(|it| it.is_quiet(shard_time_ms + wait_ms, length_ms));
    Duration::from_millis((0..longest_ms).step_by(1_000).find(is_gap).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_measurement_waits_only_for_a_checksum_that_it_can_avoid() {
        // A shard of 80 MiB starts a checksum every 320 s.
        for (mib, time_s, length_s, wait_s) in
            [(80, 330, 30, 55), (80, 400, 30, 0), (80, 400, 240, 305), (80, 620, 30, 85), (80, 0, 300, 0), (1, 0, 5, 0)]
        {
            let wait = time_until_gap(&[0, mib << 20], time_s * 1_000, Duration::from_secs(length_s));
            assert_eq!(wait.as_secs(), wait_s, "{mib} MiB at {time_s} s, for {length_s} s");
        }
    }
}
