//! Divides the machine's memory between Caddy and Kindred.
//!
//! Each request that the gateway keeps open costs several times as much in Caddy. So the gateway gets a small budget,
//! and Caddy a count of requests. Caddy cannot count connections, so it also gets a limit at which it restarts.

use anyhow::Context as _;
use kindred_gateway::Limits;

use crate::deployment::files;

/// The kernel keeps a part of the memory for itself, which differs between boots and must not change setup's files.
const STEP_MIB: usize = 256;
const SMALLEST_MACHINE_MIB: usize = 1_024;
const GATEWAY_CONNECTIONS_PER_MIB: usize = 2;
const MIB_PER_SHARED_REQUEST: usize = 2;
const MIB_PER_REQUEST_OF_AN_ADDRESS: usize = 128;
/// Caddy can read requests faster than it writes their refusals, and each has a goroutine until then.
const CADDY_BURST_MIB: usize = 128;

#[derive(Clone, Copy)]
pub(super) struct Memory {
    mib: usize,
}

impl Memory {
    pub(super) fn of_machine() -> anyhow::Result<Self> {
        Self::parse(&files::read("/proc/meminfo".as_ref())?).context("/proc/meminfo has no MemTotal")
    }

    fn parse(meminfo: &str) -> Option<Self> {
        let total = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
        let kib: usize = total.split_whitespace().next()?.parse().ok()?;
        Some(Self { mib: (kib / 1_024).next_multiple_of(STEP_MIB).max(SMALLEST_MACHINE_MIB) })
    }

    /// Sets the gateway's budget. It does not limit the devices, because Caddy puts 128 of them on one connection.
    pub(super) fn gateway_connections(self) -> usize {
        (self.mib * GATEWAY_CONNECTIONS_PER_MIB).min(Limits::DEFAULT.connections_max)
    }

    /// The requests that Caddy holds for a site, whoever sends them. They take a twentieth of the memory.
    pub(super) fn caddy_shared_requests(self) -> usize {
        self.mib / MIB_PER_SHARED_REQUEST
    }

    /// The further watches of each address, and its further calls. 100 addresses take a sixth of the memory with both.
    pub(super) fn caddy_requests_per_address(self) -> usize {
        self.mib / MIB_PER_REQUEST_OF_AN_ADDRESS
    }

    /// Above this, the kernel kills Caddy. A connected device costs far more there than in the gateway and the node.
    pub(super) fn caddy_max_mib(self) -> usize {
        self.mib * 5 / 8
    }

    /// Caddy's `GOMEMLIMIT`. Without it, garbage doubles the heap. The rest is for bursts and sockets' buffers.
    pub(super) fn caddy_heap_mib(self) -> usize {
        (self.caddy_max_mib() - CADDY_BURST_MIB) * 3 / 4
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_grow_with_the_machine() {
        let shares = |kib: usize| {
            let memory = Memory::parse(&format!("MemTotal:  {kib} kB\nMemFree:  1 kB\n")).unwrap();
            (memory.gateway_connections(), memory.caddy_max_mib(), memory.caddy_heap_mib())
        };
        assert_eq!(shares(480_000), (2_048, 640, 384));
        assert_eq!(shares(980_000), (2_048, 640, 384));
        assert_eq!(shares(16_600_000), (16_384, 10_240, 7_584));
    }

    #[test]
    fn caddys_counts_grow_with_the_machine() {
        let counts = |mib| (Memory { mib }.caddy_shared_requests(), Memory { mib }.caddy_requests_per_address());
        assert_eq!(counts(1_024), (512, 8));
        assert_eq!(counts(16_384), (8_192, 128));
    }
}
