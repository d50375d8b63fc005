//! Scheduler for the message-level network: advances several tokio runtimes in lockstep.
//!
//! Each node has a runtime with a paused clock, and all clients share one more. A step advances each runtime in turn by
//! one tick. No message is faster than a tick, so nothing sent in a step arrives in it, and the order of the runtimes
//! cannot matter. This is conservative parallel simulation (Chandy and Misra), with the minimum latency as the
//! lookahead.
//!
//! A crash drops the runtime and all its tasks. A pause skips the runtime, and its clock jumps when it resumes.

use std::sync::Arc;
use std::time::Duration;

use tokio::runtime::{Builder, RngSeed, Runtime};
use tokio::task::LocalSet;
use tokio::time::Instant;

use crate::clock;
use crate::net::fabric::Fabric;
use crate::net::rules::LATENCY_US;

pub const TICK: Duration = Duration::from_micros(LATENCY_US.0);
/// Length of a step that starts with an idle network, which cuts the cost of idle time to a third. A message sent in it
/// arrives no earlier than its end, so latency may be higher but causality holds.
pub const IDLE_TICK: Duration = Duration::from_micros(3 * LATENCY_US.0);

pub struct Lockstep {
    fabric: Arc<Fabric>,
    groups: Vec<Option<Group>>,
    now: Duration,
}

struct Group {
    runtime: Runtime,
    local: LocalSet,
    /// Simulated time and the runtime's own clock at its creation.
    base: Duration,
    started: Instant,
    /// Simulated time up to which the group has run.
    at: Duration,
    paused: bool,
}

impl Lockstep {
    pub fn new(fabric: Arc<Fabric>) -> Self {
        clock::set_time(Duration::ZERO);
        Self { fabric, groups: Vec::new(), now: Duration::ZERO }
    }

    pub fn now(&self) -> Duration {
        self.now
    }

    /// Starts `main` in a new runtime for `group`. `seed` seeds the runtime's RNG.
    pub fn start(&mut self, group: usize, seed: u64, main: impl Future<Output = ()> + 'static) -> std::io::Result<()> {
        let runtime = Builder::new_current_thread()
            .enable_time()
            .start_paused(true)
            .rng_seed(RngSeed::from_bytes(&seed.to_be_bytes()))
            .build()?;
        let local = LocalSet::new();
        local.spawn_local(main);
        let started = runtime.block_on(async { Instant::now() });
        if self.groups.len() <= group {
            self.groups.resize_with(group + 1, || None);
        }
        self.groups[group] = Some(Group { runtime, local, base: self.now, started, at: self.now, paused: false });
        Ok(())
    }

    pub fn spawn(&mut self, group: usize, task: impl Future<Output = ()> + 'static) {
        if let Some(Some(group)) = self.groups.get(group) {
            group.local.spawn_local(task);
        }
    }

    /// Drops the group's runtime and all its tasks.
    pub fn stop(&mut self, group: usize) {
        if let Some(slot) = self.groups.get_mut(group) {
            drop(slot.take());
        }
    }

    pub fn is_running(&self, group: usize) -> bool {
        matches!(self.groups.get(group), Some(Some(_)))
    }

    pub fn pause(&mut self, group: usize, paused: bool) {
        if let Some(Some(group)) = self.groups.get_mut(group) {
            group.paused = paused;
        }
    }

    /// Advances every running group by one tick.
    pub fn step(&mut self) {
        let is_idle = self.fabric.dispatch_due(u64::try_from(self.now.as_micros()).unwrap_or(u64::MAX));
        let until = self.now + if is_idle { IDLE_TICK } else { TICK };
        for (number, group) in self.groups.iter_mut().enumerate() {
            if let Some(group) = group.as_mut().filter(|group| !group.paused) {
                group.advance(number, &self.fabric, self.now, until);
            }
        }
        self.now = until;
        clock::set_time(until);
    }
}

impl Group {
    fn advance(&mut self, number: usize, fabric: &Arc<Fabric>, from: Duration, until: Duration) {
        clock::follow_runtime(self.base, self.started);
        // After a pause, jump over the missed time as a stopped process would, so that timers fire late.
        let missed = from.saturating_sub(self.at);
        let end = self.started + until.saturating_sub(self.base);
        let packets = fabric.take_packets(number);
        self.runtime.block_on(self.local.run_until(async {
            if missed > Duration::ZERO {
                tokio::time::advance(missed).await;
            }
            packets.into_iter().for_each(|packet| fabric.deliver(packet));
            tokio::time::sleep_until(end).await;
        }));
        self.at = until;
        clock::set_time(until);
    }
}

impl Drop for Group {
    fn drop(&mut self) {
        // Task destructors may read the time, and the runtime's clock is no longer available.
        clock::set_time(self.at);
    }
}
