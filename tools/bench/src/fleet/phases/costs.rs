//! What an idle device, a renewal, a pairing and a QR page cost.

use std::cell::Cell;
use std::time::Duration;

use anyhow::ensure;
use tokio::time::sleep;

use super::Run;
use crate::fleet::args::{DEVICES_PER_ACCOUNT, Phase};
use crate::fleet::meter::{Usage, arrivals};
use crate::fleet::report::Figure;

impl Run<'_, '_> {
    /// Measures the servers without devices, in two halves whose difference shows the noise.
    pub(super) async fn empty(&mut self) -> anyhow::Result<Usage> {
        self.cluster.read_fleet().await?;
        self.cluster.wait_between_checksums(self.args.settling_time() + self.args.phase_length()).await?;
        let half = self.args.phase_length() / 2;
        let first = self.meter.rest("empty", self.args.settling_time(), half).await;
        let second = self.meter.rest("empty", Duration::ZERO, half).await;
        if self.args.has(Phase::Steady) {
            let noise = first.rate_above(&second).total().abs() / 2.0;
            self.round.record(Figure::SteadyNoise, noise / f64::from(self.args.devices));
        }
        let cpu_us_per_s = first.cpu_us_per_s.plus(second.cpu_us_per_s).per(2.0);
        let control_us_per_s = first.control_us_per_s.midpoint(second.control_us_per_s);
        Ok(Usage { seconds: first.seconds + second.seconds, cpu_us_per_s, control_us_per_s, ..second })
    }

    pub(super) async fn costs(&mut self, empty: Option<Usage>) -> anyhow::Result<()> {
        sleep(self.args.settling_time()).await;
        self.cluster.wait_between_checksums(self.args.idle_length()).await?;
        let entries = self.cluster.log_entries().await?;
        let idle = self.meter.rest("idle", Duration::ZERO, self.args.idle_length()).await;
        let entries_per_s = (self.cluster.log_entries().await? - entries) as f64 / idle.seconds;
        self.count("idle");
        if let Some(empty) = empty {
            self.round.record_idle(&empty, &idle, DEVICES_PER_ACCOUNT * self.population.fleet.len());
            if self.args.has(Phase::Steady) {
                self.steady(&empty, &idle).await?;
            }
        }
        if self.args.has(Phase::Renewal) {
            let renew = async |_| self.population.renew().await;
            let (count, usage) = self.at_rate("renewal", self.args.renewals.into(), renew).await?;
            self.round.record_cost(Figure::RenewalCpu, usage.cpu_us_above(&idle).per(count));
            self.count("renewal");
        }
        if self.args.has(Phase::Pairing) {
            let pair = async |_| self.population.pair(|| {}).await;
            let (count, usage) = self.at_rate("pairing", self.args.pairings.into(), pair).await?;
            self.round.record_cost(Figure::PairingCpu, usage.cpu_us_above(&idle).per(count));
            self.count("pairing");
        }
        if self.args.has(Phase::Pages) {
            self.pages(&idle, entries_per_s).await?;
        }
        Ok(())
    }

    /// Runs an operation at a fixed rate for one phase, passing it its number. Returns how many succeeded.
    pub(super) async fn at_rate(
        &self,
        name: &str,
        per_second: f64,
        operation: impl AsyncFn(usize) -> bool,
    ) -> anyhow::Result<(f64, Usage)> {
        let length = self.args.phase_length();
        self.cluster.wait_between_checksums(length).await?;
        let succeeded = Cell::new(0_u32);
        let started = Cell::new(0);
        let counted = async |_| {
            let has_succeeded = operation(started.replace(started.get() + 1)).await;
            succeeded.update(|count| count + u32::from(has_succeeded));
        };
        let load = async { futures::join!(arrivals(per_second, 1, |at| at < length, counted), sleep(length)) };
        let (_, usage) = self.meter.measure(name, load).await;
        ensure!(succeeded.get() > 0, "no {name} succeeded");
        Ok((succeeded.get().into(), usage))
    }

    async fn pages(&mut self, idle: &Usage, idle_entries_per_s: f64) -> anyhow::Result<()> {
        // The previous phase's deferred work and freed memory would otherwise count for the pages.
        sleep(self.args.settling_time()).await;
        let args = self.args;
        self.cluster.wait_between_checksums(args.phase_length() + args.page_length()).await?;
        let memory_kib = self.meter.memory_kib();
        let count = f64::from(self.args.pages);
        let entries = self.cluster.log_entries().await?;
        let open = self.population.open_pages(args.pages, args.phase_length());
        let (opened, opening) = self.meter.measure("opening pages", open).await;
        opened?;
        let entries = (self.cluster.log_entries().await? - entries) as f64 - idle_entries_per_s * opening.seconds;
        self.round.record(Figure::PageOpenEntries, entries.max(0.0) / count);
        let held = self.meter.rest("pages", Duration::ZERO, args.page_length()).await;
        let per_second = held.rate_above(idle).per(count);
        // On average, a page was already open for half of the opening phase.
        let to_open = opening.cpu_us_above(idle).per(count).minus(per_second.times(opening.seconds / 2.0));
        self.round.record_cost(Figure::PageCpu, per_second);
        self.round.record_cost(Figure::PageMemory, held.memory_kib.minus(memory_kib).per(count));
        self.round.record_cost(Figure::PageOpenCpu, to_open);
        self.count("pages");
        Ok(())
    }
}
