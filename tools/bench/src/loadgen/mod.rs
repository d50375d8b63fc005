//! Load generation and measurement: schedules, drivers, latency statistics and CPU time.

pub(crate) mod affinity;
pub(crate) mod cpu;
pub(crate) mod driver;
pub(crate) mod schedule;
pub(crate) mod stats;
pub(crate) mod thread;
