//! Links, pairings and validations in a closed loop.

use std::time::Duration;

use crate::harness::load::{RunLength, Throughput, closed_loop};
use crate::harness::meter::Meter;
use crate::harness::report::{Figure, Round, Unit};
use crate::stores::kindred::Kindred;
use crate::stores::{Store, Write};

/// After this long, work goes on although the servers are not idle.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

const LINKS: [Figure; 3] = [
    Figure::new("links_per_s", "Links", Unit::PerSecond),
    Figure::new("link_p99_ms", "Link: latency, p99", Unit::Millis),
    Figure::new("link_cpu_us", "Link: CPU", Unit::Micros),
];
const PAIRINGS: [Figure; 3] = [
    Figure::new("pairings_per_s", "Whole pairings", Unit::PerSecond),
    Figure::new("pairing_p99_ms", "Whole pairing: latency, p99", Unit::Millis),
    Figure::new("pairing_cpu_us", "Whole pairing: CPU", Unit::Micros),
];
const VALIDATIONS: [Figure; 3] = [
    Figure::new("validations_per_s", "Linearizable validations", Unit::PerSecond),
    Figure::new("validation_p99_ms", "Validation: latency, p99", Unit::Millis),
    Figure::new("validation_cpu_us", "Validation: CPU", Unit::Micros),
];

#[derive(Clone, Copy)]
pub(crate) struct Workloads {
    pub(crate) accounts: usize,
    pub(crate) in_flight: usize,
    pub(crate) links: usize,
    pub(crate) pairings: usize,
    pub(crate) read_time: Duration,
}

impl Workloads {
    /// Makes the store's first writes, and returns their number.
    pub(crate) async fn links(&self, store: &mut dyn Store, round: &mut Round) -> anyhow::Result<usize> {
        let writes: Vec<_> = (0..self.links).map(|number| Write::new(number, self.accounts)).collect();
        store.prepare(&writes).await?;
        let call = async |worker, number: usize| store.write(worker, 0, writes[number]).await;
        let load = closed_loop(self.in_flight, RunLength::Calls(writes.len()), call);
        let measurement = Measurement::take("links", store.pids(), load).await?;
        store.check().await?;
        measurement.record(LINKS, round);
        Ok(writes.len())
    }

    /// Reads the accounts in turn, which is the worst case for a cache.
    pub(crate) async fn validations(&self, store: &mut dyn Store, round: &mut Round) -> anyhow::Result<()> {
        let call = async |worker, number| store.read(worker, number % self.accounts).await;
        let load = closed_loop(self.in_flight, RunLength::Time(self.read_time), call);
        let measurement = Measurement::take("validations", store.pids(), load).await?;
        store.check().await?;
        measurement.record(VALIDATIONS, round);
        Ok(())
    }

    /// Returns the nodes' CPU time for a pairing in µs.
    pub(crate) async fn pairings(&self, kindred: &Kindred, round: &mut Round) -> anyhow::Result<f64> {
        let cluster = &kindred.cluster;
        let before = cluster.wait_caught_up().await?;
        let terms = cluster.terms().await;
        let call = async |worker, _| kindred.pair(worker).await;
        let load = closed_loop(self.in_flight, RunLength::Calls(self.pairings), call);
        let measurement = Measurement::take("pairings", cluster.pids(), load).await?;
        cluster.check_all_applied(&before).await?;
        measurement.record(PAIRINGS, round);
        cluster.record_elections(&terms, round).await;
        Ok(measurement.cpu_us)
    }
}

struct Measurement {
    throughput: Throughput,
    /// The servers' CPU time for each call, with the work that they did afterwards.
    cpu_us: f64,
}

impl Measurement {
    async fn take(
        name: &str,
        pids: Vec<u32>,
        load: impl Future<Output = anyhow::Result<Throughput>>,
    ) -> anyhow::Result<Self> {
        let meter = Meter::new(pids);
        meter.wait_idle(IDLE_TIMEOUT).await;
        let (throughput, usage) = meter.measure(name, load).await;
        let throughput = throughput?;
        let cpu_us = usage.cpu_us_per_s.nodes * usage.seconds + 1e6 * meter.wait_idle(IDLE_TIMEOUT).await;
        Ok(Self { cpu_us: cpu_us / throughput.calls as f64, throughput })
    }

    fn record(&self, [rate, p99, cpu]: [Figure; 3], round: &mut Round) {
        round.record(rate, self.throughput.per_second);
        round.record_quantile(p99, &self.throughput.latencies, 0.99);
        round.record(cpu, self.cpu_us);
    }
}
