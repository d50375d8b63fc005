//! The whole cost of connected devices: heartbeats, renewals, and the reconnects that the gateway forces.
//!
//! A fleet that fits on one machine renews and reconnects so rarely that the nodes' background load would hide it. Each
//! therefore runs for one phase at the rate of `--steady-devices` devices, and its cost is divided by its interval. A
//! build with a longer interval gets a lower rate, and so gains less from batching.
//!
//! - **Renewals** have the mean interval that the fleet's tokens named. Each is for another of `--stored-accounts`,
//!   which no node has read since its start. The fleet's accounts follow when those run out.
//! - **Reconnects** have the gateway's mean connection age. A device of the fleet closes its connection, and returns
//!   with a full TLS handshake.
//! - **Heartbeats** and memory are those of the idle phase.
//!
//! The fleet's own accounts stay in the caches, so heartbeats and reconnects that read them may cost more in a large
//! deployment. The servers' background load is left out, because it does not grow with the devices. A second
//! cluster without devices runs meanwhile, and the changes in its load are subtracted too.

use std::time::Duration;

use futures::{StreamExt as _, stream};

use super::Run;
use crate::fleet::args::DEVICES_PER_ACCOUNT;
use crate::fleet::meter::{Cost, Usage};
use crate::fleet::report::Figure;

/// The rate is raised if a phase would have fewer operations.
const OPERATIONS_MIN: f64 = 10.0;
/// Random arrivals may exceed their mean.
const ARRIVAL_HEADROOM: f64 = 1.1;
const NONCE_CONCURRENCY: usize = 32;
const KIB_PER_GIB: f64 = 1024.0 * 1024.0;

impl Run<'_, '_> {
    /// A microsecond per second and device equals a core per million devices.
    pub(super) async fn steady(&mut self, empty: &Usage, idle: &Usage) -> anyhow::Result<()> {
        let devices = (DEVICES_PER_ACCOUNT * self.population.fleet.len()) as f64;
        let heartbeats = idle.rate_above(empty).per(devices);
        let reconnects = self.reconnects(idle).await?;
        let renewals = self.renewals(idle).await?;
        self.round.record(Figure::SteadyReconnectCores, reconnects.total());
        self.round.record(Figure::SteadyRenewalCores, renewals.total());
        self.round.record_cost(Figure::SteadyCores, heartbeats.plus(reconnects).plus(renewals));
        let device_kib = idle.memory_kib.minus(empty.memory_kib).per(devices);
        self.round.record_cost(Figure::SteadyMemory, device_kib.times(1e6 / KIB_PER_GIB));
        self.count("steady");
        Ok(())
    }

    /// Returns µs per second and device.
    async fn reconnects(&mut self, idle: &Usage) -> anyhow::Result<Cost> {
        let age = self.gateway.mean_connection_age();
        self.age_nonces();
        let population = &self.population;
        let requests = population.requests();
        let reconnect = async |number| population.complete("a reconnect", population.device(number).reconnect()).await;
        let (count, usage) = self.at_rate("steady reconnect", self.steady_rate(age), reconnect).await?;
        let cpu_us = usage.cpu_us_above(idle).per(count);
        self.round.record(Figure::ReconnectCalls, (population.requests() - requests) as f64 / count);
        self.round.record(Figure::ConnectionAge, age.as_secs_f64());
        self.round.record_cost(Figure::ReconnectCpu, cpu_us);
        Ok(cpu_us.per(age.as_secs_f64()))
    }

    /// Returns µs per second and device.
    async fn renewals(&mut self, idle: &Usage) -> anyhow::Result<Cost> {
        let population = &self.population;
        let interval = population.renewal_interval();
        let rate = self.steady_rate(interval);
        let phones = self.cluster.phones((ARRIVAL_HEADROOM * rate * f64::from(self.args.seconds)) as usize)?;
        let phones = stream::iter(phones).enumerate().map(|(number, phone)| population.device(number).neighbour(phone));
        let phones: Vec<_> = phones.buffered(NONCE_CONCURRENCY).collect().await;
        let renew = async |number: usize| population.complete("a renewal", phones[number % phones.len()].renew()).await;
        let (count, usage) = self.at_rate("steady renewal", rate, renew).await?;
        let cpu_us = usage.cpu_us_above(idle).per(count);
        self.round.record(Figure::RenewalInterval, interval.as_secs_f64());
        self.round.record_cost(Figure::SteadyRenewalCpu, cpu_us);
        Ok(cpu_us.per(interval.as_secs_f64()))
    }

    fn steady_rate(&self, interval: Duration) -> f64 {
        let rate = f64::from(self.args.scale.steady_devices) / interval.as_secs_f64();
        rate.max(OPERATIONS_MIN / f64::from(self.args.seconds))
    }
}
