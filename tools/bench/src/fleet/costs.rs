//! What an idle device, a reconnect, a renewal, a pairing and a QR page cost.
//!
//! - **Idle devices** cost what the servers use with them, minus what they use with the same accounts and no device.
//!   The nodes' background load varies by a few milliseconds per second. In the `steady` phase, a second cluster
//!   without devices runs meanwhile, and the changes in its load are subtracted too.
//! - **Memory** is the resident set without mapped files.
//! - **Each operation** runs alone beside the idle fleet, whose cost is subtracted. Heartbeats come in waves of 30 s,
//!   so the subtraction is exact only if a phase lasts a multiple of that.
//! - **Renewals and reconnects** of a fleet that fits on one machine are so rare that the background load would hide
//!   them. They therefore run at the rates of `--steady-devices` devices, and their cost is divided by their interval.
//!   Each renewal is for another of `--stored-accounts`, which no node has read since its start. A reconnect has a
//!   full TLS handshake.
//! - **A pairing** costs everything from the browser's TLS handshake until it has a token and watches its account.
//! - **QR pages** open evenly during one phase, and are then held. A visitor whose code expires is replaced by another.

use std::cell::Cell;
use std::time::Duration;

use anyhow::ensure;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use kindred_wire::pb::session::v1::Level;
use tokio::time::sleep;

use super::Fleet;
use super::args::{DEVICES_PER_ACCOUNT, Phase};
use super::gateway::MEAN_CONNECTION_AGE;
use crate::harness::cluster::{REGION, Setup, TestCluster};
use crate::harness::load::open_loop;
use crate::harness::meter::{Cost, Usage};
use crate::harness::report::{Figure, Unit};
use crate::harness::rpc;

/// The rate is raised if a phase would have fewer operations.
const OPERATIONS_MIN: f64 = 10.0;
/// Random arrivals may exceed their mean.
const ARRIVAL_HEADROOM: f64 = 1.1;
const PREPARE_CONCURRENCY: usize = 32;
const KIB_PER_GIB: f64 = 1024.0 * 1024.0;

const EMPTY_CPU: Figure = Figure::new("empty_cpu_ms_per_s", "No devices: CPU per second", Unit::Millis);
const DEVICE_CPU: Figure = Figure::new("device_cpu_us_per_s", "Idle connected device: CPU per second", Unit::Micros);
const DEVICE_MEMORY: Figure = Figure::new("device_memory_kib", "Idle connected device: memory", Unit::Kib);
const RENEWAL_CPU: Figure = Figure::new("renewal_cpu_us", "Token renewal: CPU", Unit::Micros);
const RECONNECT_CPU: Figure = Figure::new("steady_reconnect_cpu_us", "Reconnect: CPU", Unit::Micros);
const MILLION_CORES: Figure =
    Figure::new("steady_cores_per_million", "A million connected devices: cores", Unit::Plain);
const MILLION_MEMORY: Figure = Figure::new("steady_gib_per_million", "A million connected devices: memory", Unit::Gib);
const PAIRING_CPU: Figure = Figure::new("pairing_cpu_us", "Pairing: CPU", Unit::Micros);
const PAGE_OPEN_CPU: Figure = Figure::new("page_open_cpu_us", "Opening a QR page: CPU", Unit::Micros);
const PAGE_CPU: Figure = Figure::new("page_cpu_us_per_s", "Open QR page: CPU per second", Unit::Micros);

impl Fleet<'_> {
    /// Connects the fleet, and runs the selected phases of [`Phase::COSTS`].
    pub(super) async fn costs(&mut self) -> anyhow::Result<()> {
        let args = self.args;
        let control = if args.has(Phase::Steady) { Some(self.start_control().await?) } else { None };
        self.meter.control = control.iter().flat_map(TestCluster::pids).collect();
        let empty = if args.has_any(&[Phase::Idle, Phase::Steady]) { Some(self.empty().await?) } else { None };
        self.connect().await?;
        sleep(args.settling_time()).await;
        let idle = self.meter.rest("idle", args.idle_length()).await;
        self.count("idle");
        if let Some(empty) = empty {
            self.per_device(&empty, &idle).await?;
        }
        if args.has(Phase::Renewal) && !args.has(Phase::Steady) {
            self.renewals(&idle).await?;
        }
        if args.has(Phase::Pairing) {
            let pair = async |_| self.population.pair(|| {}).await;
            let cpu_us = self.cost_at_rate("pairing", args.pairings.into(), &idle, pair).await?;
            self.round.record_cost(PAIRING_CPU, cpu_us);
            self.count("pairing");
        }
        if args.has(Phase::Pages) {
            self.pages(&idle).await?;
        }
        self.meter.control.clear();
        Ok(())
    }

    async fn start_control(&self) -> anyhow::Result<TestCluster> {
        let mut control = TestCluster::start(self.turn, "control", Setup::with_shards(self.args.shards)).await?;
        control.restart_with_admission().await?;
        Ok(control)
    }

    /// Measures the servers without devices. Each of the fleet's accounts pulls a block of others into a cache of a
    /// fixed size, and reading them first keeps that memory from being counted for the devices.
    async fn empty(&self) -> anyhow::Result<Usage> {
        let fleet = &self.deployment.fleet;
        for channel in self.deployment.cluster.channels()?.iter().filter(|_| self.args.stored_accounts > 0) {
            let reads = stream::iter(0..fleet.shape.count).map(async |number| {
                rpc::validate(channel, &fleet.id(number), fleet.session(number, 0), REGION, Level::Local).await
            });
            reads.buffer_unordered(PREPARE_CONCURRENCY).try_collect::<()>().await?;
        }
        sleep(self.args.settling_time()).await;
        Ok(self.meter.rest("empty", self.args.phase_length()).await)
    }

    async fn per_device(&mut self, empty: &Usage, idle: &Usage) -> anyhow::Result<()> {
        let devices = (DEVICES_PER_ACCOUNT * self.population.fleet.len()) as f64;
        let heartbeats = idle.rate_above(empty).per(devices);
        // The nodes' background load varies by more than idle devices add.
        let heartbeats = Cost { nodes: heartbeats.nodes.max(0.0), ..heartbeats };
        let memory_kib = idle.memory_kib.minus(empty.memory_kib).per(devices);
        self.round.record_cost(EMPTY_CPU, empty.cpu_us_per_s.per(1e3));
        self.round.record_cost(DEVICE_CPU, heartbeats);
        self.round.record_cost(DEVICE_MEMORY, memory_kib);
        if self.args.has(Phase::Steady) {
            let reconnects = self.reconnects(idle).await?;
            let renewals = self.renewals(idle).await?;
            // A microsecond per second and device equals a core per million devices.
            self.round.record_cost(MILLION_CORES, heartbeats.plus(reconnects).plus(renewals));
            self.round.record_cost(MILLION_MEMORY, memory_kib.times(1e6 / KIB_PER_GIB));
        }
        Ok(())
    }

    /// Returns µs per second and device.
    async fn reconnects(&mut self, idle: &Usage) -> anyhow::Result<Cost> {
        let population = &self.population;
        let reconnect = async |number| population.complete("a reconnect", population.device(number).reconnect()).await;
        let cpu_us = self.cost_at_rate("reconnect", self.steady_rate(MEAN_CONNECTION_AGE), idle, reconnect).await?;
        self.round.record_cost(RECONNECT_CPU, cpu_us);
        self.count("reconnect");
        Ok(cpu_us.per(MEAN_CONNECTION_AGE.as_secs_f64()))
    }

    /// Returns µs per second and device.
    async fn renewals(&mut self, idle: &Usage) -> anyhow::Result<Cost> {
        let population = &self.population;
        let interval = population.renewal_interval();
        let rate = self.args.renewals.map_or_else(|| self.steady_rate(interval), f64::from);
        let phones = self.deployment.phones().take((ARRIVAL_HEADROOM * rate * f64::from(self.args.seconds)) as usize);
        let phones = stream::iter(phones).enumerate().map(|(number, phone)| population.device(number).neighbour(phone));
        let phones: Vec<_> = phones.buffered(PREPARE_CONCURRENCY).collect().await;
        let renew = async |number: usize| population.complete("a renewal", phones[number % phones.len()].renew()).await;
        let cpu_us = self.cost_at_rate("renewal", rate, idle, renew).await?;
        self.round.record_cost(RENEWAL_CPU, cpu_us);
        self.count("renewal");
        Ok(cpu_us.per(interval.as_secs_f64()))
    }

    fn steady_rate(&self, interval: Duration) -> f64 {
        let rate = f64::from(self.args.steady_devices) / interval.as_secs_f64();
        rate.max(OPERATIONS_MIN / f64::from(self.args.seconds))
    }

    /// Runs an operation at a fixed rate for one phase, and returns its CPU time in µs. The operation gets its number,
    /// and returns whether it succeeded.
    async fn cost_at_rate(
        &self,
        name: &str,
        per_second: f64,
        idle: &Usage,
        operation: impl AsyncFn(usize) -> bool,
    ) -> anyhow::Result<Cost> {
        let length = self.args.phase_length();
        let succeeded = Cell::new(0_u32);
        let started = Cell::new(0);
        let counted = async |_| {
            let has_succeeded = operation(started.replace(started.get() + 1)).await;
            succeeded.update(|count| count + u32::from(has_succeeded));
        };
        let load = async { futures::join!(open_loop(per_second, 1, |at| at < length, counted), sleep(length)) };
        let (_, usage) = self.meter.measure(name, load).await;
        ensure!(succeeded.get() > 0, "no {name} succeeded");
        Ok(usage.cpu_us_above(idle).per(succeeded.get().into()))
    }

    async fn pages(&mut self, idle: &Usage) -> anyhow::Result<()> {
        let args = self.args;
        // The previous phase's deferred work would otherwise count for the pages.
        sleep(args.settling_time()).await;
        let count = f64::from(args.pages);
        let open = self.population.open_pages(args.pages, args.phase_length());
        let (opened, opening) = self.meter.measure("opening pages", open).await;
        opened?;
        let per_second = self.meter.rest("pages", args.page_length()).await.rate_above(idle).per(count);
        // On average, a page was already open for half of the opening phase.
        let to_open = opening.cpu_us_above(idle).per(count).minus(per_second.times(opening.seconds / 2.0));
        self.round.record_cost(PAGE_OPEN_CPU, to_open);
        self.round.record_cost(PAGE_CPU, per_second);
        self.count("pages");
        Ok(())
    }
}
