//! Latencies under a mixed load: without a fault, with a gateway that is killed or drained, and with a node that hangs.
//!
//! - **Unlinks** end browsers that connect in addition to the fleet. A pairing's latency ends when both devices have
//!   the result.
//! - **The restart** is SIGKILL and an immediate start. Unlinks and pairings begin when the new gateway listens, and go
//!   on until all devices are back, but for one phase at most. The fleet shares one thread, so its watches start a few
//!   at a time. A browser that is being unlinked skips that queue, but not the gateway's, so its latency is a lower
//!   bound.
//! - **The drain** starts a second gateway, sends all new connections there, and gives the first one SIGTERM. A device
//!   is offline from the end of its watch until the next one has opened.
//! - **The hang** gives SIGSTOP to the node that the gateway prefers, and starts `--unlinks` unlinks at that moment.

use std::cell::Cell;
use std::time::Duration;

use anyhow::Context as _;
use futures::future::join_all;
use rustix::process::Signal;
use tokio::time::{Instant, timeout};

use super::Fleet;
use super::args::Phase;
use super::gateway::Gateway;
use crate::harness::load::{Latencies, open_loop};
use crate::harness::report::{Figure, Unit};

/// The time between two pages if their opening is not measured.
const PAGE_INTERVAL: Duration = Duration::from_millis(5);
const RETURN_TIMEOUT: Duration = Duration::from_secs(600);
/// The load after a restart lasts at least this long, even if the devices are back sooner.
const RESTART_LOAD_MIN: Duration = Duration::from_secs(1);

const PAIRING_P50: Figure = millis("pairing_p50_ms", "No fault: a pairing, median");
const PAIRING_P99: Figure = millis("pairing_p99_ms", "No fault: a pairing, p99");
const DELIVERY_P99: Figure = millis("delivery_p99_ms", "No fault: until an unlinked device knows, p99");
const RESTART_RETURN: Figure =
    Figure::new("restart_return_s", "Gateway killed: until all devices are back", Unit::Seconds);
const RESTART_PAIRING_P50: Figure = millis("restart_pairing_p50_ms", "Gateway killed: a pairing, median");
const RESTART_PAIRING_P99: Figure = millis("restart_pairing_p99_ms", "Gateway killed: a pairing, p99");
const RESTART_REPLY_P99: Figure = millis("restart_unlink_p99_ms", "Gateway killed: until an unlink is confirmed, p99");
const RESTART_DELIVERY_P99: Figure =
    millis("restart_delivery_p99_ms", "Gateway killed: until an unlinked device knows, p99");
const DRAIN_RETURN: Figure =
    Figure::new("drain_return_s", "Planned restart: until all devices have moved", Unit::Seconds);
const DRAIN_OFFLINE_P50: Figure = millis("drain_offline_p50_ms", "Planned restart: a device's time offline, median");
const DRAIN_OFFLINE_MAX: Figure = millis("drain_offline_max_ms", "Planned restart: a device's time offline, longest");
const HANG_DELIVERY_MAX: Figure = millis("hang_delivery_max_ms", "Node hangs: until an unlinked device knows, longest");

const fn millis(key: &'static str, label: &'static str) -> Figure {
    Figure::new(key, label, Unit::Millis)
}

#[derive(Default)]
struct MixedLoad {
    pairing: Latencies,
    unlink_reply: Latencies,
    delivery: Latencies,
}

impl Fleet<'_> {
    /// Runs the selected phases of [`Phase::UNDER_LOAD`].
    pub(super) async fn under_load(&mut self) -> anyhow::Result<()> {
        let args = self.args;
        let spare = self.deployment.spare.pairs().split_off(args.hang_unlinks());
        self.population.spare = self.population.connect(spare).await?;
        if !args.has(Phase::Pages) {
            self.population.open_pages(args.pages, PAGE_INTERVAL * args.pages).await?;
        }
        self.count("connect");
        if args.has(Phase::Unlink) {
            let (load, _) = self.meter.measure("unlink", self.mixed_load(&|_| true)).await;
            self.round.record_quantile(PAIRING_P50, &load.pairing, 0.5);
            self.round.record_quantile(PAIRING_P99, &load.pairing, 0.99);
            self.round.record_quantile(DELIVERY_P99, &load.delivery, 0.99);
            self.count("unlink");
        }
        if args.has(Phase::Restart) {
            self.restart().await?;
        }
        if args.has(Phase::Drain) {
            self.drain().await?;
        }
        Ok(())
    }

    /// Renewals at their real rate, pairings and unlinks, while `goes_on` and for one phase at most.
    async fn mixed_load(&self, goes_on: &dyn Fn(Duration) -> bool) -> MixedLoad {
        let args = self.args;
        let population = &self.population;
        let is_due = |at| at < args.phase_length() && goes_on(at);
        let load = MixedLoad::default();
        let renew = async |_| _ = population.renew().await;
        let pair = async |from| _ = population.pair(|| load.pairing.record_since(from)).await;
        let unlink = async |from| {
            population.unlink(|| load.unlink_reply.record_since(from), || load.delivery.record_since(from)).await;
        };
        futures::join!(
            open_loop(f64::from(args.devices) / population.renewal_interval().as_secs_f64(), 1, is_due, renew),
            open_loop(args.pairings.into(), 2, is_due, pair),
            open_loop(args.unlinks.into(), 3, is_due, unlink),
        );
        load
    }

    async fn restart(&mut self) -> anyhow::Result<()> {
        let killed = Instant::now();
        if self.args.restart_nodes {
            self.gateway.server.kill();
            self.deployment.cluster.restart().await?;
            self.meter.nodes = self.deployment.cluster.pids();
        }
        self.gateway.restart().await?;
        let load = self.load_until_returned("restart", killed, RESTART_RETURN).await?;
        self.round.record_quantile(RESTART_PAIRING_P50, &load.pairing, 0.5);
        self.round.record_quantile(RESTART_PAIRING_P99, &load.pairing, 0.99);
        self.round.record_quantile(RESTART_REPLY_P99, &load.unlink_reply, 0.99);
        self.round.record_quantile(RESTART_DELIVERY_P99, &load.delivery, 0.99);
        Ok(())
    }

    async fn drain(&mut self) -> anyhow::Result<()> {
        let second = Gateway::start(self.args, self.turn, &self.deployment.cluster).await?;
        let mut first = self.gateway.replace(second);
        self.population.sessions().for_each(|session| session.offline.set(Duration::ZERO));
        first.signal(Signal::TERM);
        self.load_until_returned("drain", Instant::now(), DRAIN_RETURN).await?;
        let offline = Latencies::default();
        for session in self.population.sessions().take(self.args.devices as usize) {
            offline.record(session.offline.get());
        }
        self.round.record_quantile(DRAIN_OFFLINE_P50, &offline, 0.5);
        self.round.record_quantile(DRAIN_OFFLINE_MAX, &offline, 1.0);
        Ok(())
    }

    /// Runs the mixed load on a new gateway, and records as `figure` how long after `since` the last device is back.
    async fn load_until_returned(&mut self, name: &str, since: Instant, figure: Figure) -> anyhow::Result<MixedLoad> {
        self.meter.gateway = self.gateway.server.pid();
        let returned = Cell::new(None);
        let wait = async {
            let waited = timeout(RETURN_TIMEOUT, self.population.wait_returned(since)).await;
            returned.set(waited.ok().map(|()| since.elapsed()));
        };
        let goes_on = |at| at < RESTART_LOAD_MIN || returned.get().is_none();
        let ((load, ()), _) = self.meter.measure(name, async { futures::join!(self.mixed_load(&goes_on), wait) }).await;
        self.count(name);
        let late = || format!("some devices had not returned {} s after the {name}", RETURN_TIMEOUT.as_secs());
        self.round.record(figure, returned.get().with_context(late)?.as_secs_f64());
        Ok(load)
    }

    /// The node stays stopped until the turn ends.
    pub(super) async fn hang(&mut self) -> anyhow::Result<()> {
        let mut spare = self.deployment.spare.pairs();
        spare.truncate(self.args.hang_unlinks());
        let accounts = self.population.connect(spare).await?;
        let delivery = Latencies::default();
        // The gateway prefers its first address.
        self.deployment.cluster.local.nodes[0].signal(Signal::STOP)?;
        let stopped = Instant::now();
        let delivered = || delivery.record_since(stopped);
        let unlinks = accounts.iter().map(|account| self.population.unlink_in(account, || {}, delivered));
        self.meter.measure("hang", join_all(unlinks)).await;
        self.round.record_quantile(HANG_DELIVERY_MAX, &delivery, 1.0);
        self.count("hang");
        Ok(())
    }
}
