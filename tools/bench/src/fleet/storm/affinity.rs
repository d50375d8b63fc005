//! Divides the processors between the cluster and the load generator, so that an overloaded cluster cannot slow the
//! generator down.

use anyhow::Context as _;
use kindred_process::output::Exit;
use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};

/// The cluster gets one processor however large the machine is, because the generator has one thread. On drop, the
/// thread gets all its processors back.
pub(super) struct CpuSplit {
    all: CpuSet,
    cluster: CpuSet,
    generator: CpuSet,
}

impl CpuSplit {
    pub(super) fn new() -> anyhow::Result<Self> {
        let all = sched_getaffinity(None).context("read the processor affinity")?;
        let mut generator = all;
        let first = (0..CpuSet::MAX_CPU).find(|cpu| generator.is_set(*cpu)).filter(|_| generator.count() > 1);
        let first = first.ok_or_else(|| Exit::usage("this benchmark needs at least two processors"))?;
        let mut cluster = CpuSet::new();
        cluster.set(first);
        generator.unset(first);
        Ok(Self { all, cluster, generator })
    }

    pub(super) fn generator_processors(&self) -> u32 {
        self.generator.count()
    }

    /// Moves the calling thread, and the processes and threads that it starts, to the cluster's processor.
    pub(super) fn enter_cluster(&self) -> anyhow::Result<()> {
        sched_setaffinity(None, &self.cluster).context("set the processor affinity")
    }

    pub(super) fn enter_generator(&self) -> anyhow::Result<()> {
        sched_setaffinity(None, &self.generator).context("set the processor affinity")
    }
}

impl Drop for CpuSplit {
    fn drop(&mut self) {
        let _ = sched_setaffinity(None, &self.all);
    }
}
