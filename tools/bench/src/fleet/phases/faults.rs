//! A gateway that is killed or drained, and a node that hangs.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::{Instant, timeout};

use super::{Latencies, Run};
use crate::fleet::gateway::Gateway;
use crate::fleet::meter::{Timings, Usage};
use crate::fleet::report::Figure;
use crate::loadgen::stats::CallStats;

const RETURN_TIMEOUT: Duration = Duration::from_secs(600);
/// The load after a restart lasts at least this long, even if the devices are back sooner.
const RESTART_LOAD_MIN: Duration = Duration::from_secs(1);

impl Run<'_, '_> {
    pub(super) async fn restart(&mut self) -> anyhow::Result<()> {
        self.age_nonces();
        let killed = Instant::now();
        if self.args.restart_nodes {
            self.gateway.server.kill();
            self.cluster.restart().await?;
            self.meter.nodes = self.cluster.harness.pids();
        }
        self.gateway.restart().await?;
        let (latencies, usage) = self.load_until_returned("restart", killed, Figure::RestartReturn).await?;
        let Latencies { pairing, unlink_reply, delivery } = latencies;
        self.round.record_latency([Figure::RestartReplyP50, Figure::RestartReplyP99], &unlink_reply);
        self.round.record_latency([Figure::RestartDeliveryP50, Figure::RestartDeliveryP99], &delivery);
        self.round.record_latency([Figure::RestartPairingP50, Figure::RestartPairingP99], &pairing);
        self.round.record_ratio(Figure::RestartPairingRatio, Figure::RestartPairingP50, Figure::PairingP50);
        self.round.record(Figure::RestartGeneratorCores, usage.generator_cores);
        Ok(())
    }

    pub(super) async fn drain(&mut self) -> anyhow::Result<()> {
        let second = Gateway::start(self.args, self.build, &self.cluster.harness).await?;
        let mut first = self.gateway.replace(second);
        self.population.sessions().for_each(|session| session.offline.set(Duration::ZERO));
        self.age_nonces();
        first.signal(Signal::TERM);
        let (latencies, _) = self.load_until_returned("drain", Instant::now(), Figure::DrainReturn).await?;
        let mut offline = CallStats::new()?;
        for session in self.population.sessions().take(self.args.devices as usize) {
            offline.record(session.offline.get(), None);
        }
        self.round.record_quantile(Figure::DrainOfflineP50, &offline, 0.5);
        self.round.record_quantile(Figure::DrainOfflineMax, &offline, 1.0);
        self.round.record_quantile(Figure::DrainDeliveryP99, &latencies.delivery, 0.99);
        self.round.record_quantile(Figure::DrainPairingP50, &latencies.pairing, 0.5);
        Ok(())
    }

    /// Runs the mixed load on a new gateway, and records as `figure` how long after `since` the last device is back.
    async fn load_until_returned(
        &mut self,
        name: &str,
        since: Instant,
        figure: Figure,
    ) -> anyhow::Result<(Latencies, Usage)> {
        self.meter.gateway = self.gateway.server.pid();
        let returned = Cell::new(None);
        let wait = async {
            let waited = timeout(RETURN_TIMEOUT, self.population.wait_returned(since)).await;
            returned.set(waited.ok().map(|()| since.elapsed()));
        };
        let load = self.mixed_load(|at| at < RESTART_LOAD_MIN || returned.get().is_none());
        let ((latencies, ()), usage) = self.meter.measure(name, async { futures::join!(load, wait) }).await;
        self.count(name);
        let late = || format!("some devices had not returned {} s after the {name}", RETURN_TIMEOUT.as_secs());
        self.round.record(figure, returned.get().with_context(late)?.as_secs_f64());
        Ok((latencies?, usage))
    }

    /// The node stays stopped until the round ends.
    pub(super) async fn hang(&mut self) -> anyhow::Result<()> {
        let accounts = self.population.connect(self.cluster.spare[..self.args.hang_unlinks()].to_vec()).await?;
        let delivery = Timings::new()?;
        // The gateway prefers its first address.
        self.cluster.harness.cluster.nodes[0].signal(Signal::STOP)?;
        let stopped = Instant::now();
        let delivered = || delivery.record_since(stopped);
        let unlinks = accounts.iter().map(|account| self.population.unlink_in(account, || {}, delivered));
        self.meter.measure("hang", join_all(unlinks)).await;
        self.round.record_quantile(Figure::HangDeliveryP50, &delivery.stats(), 0.5);
        self.round.record_quantile(Figure::HangDeliveryMax, &delivery.stats(), 1.0);
        self.count("hang");
        Ok(())
    }
}
