//! Unlinks at a steady rate. Their devices have their own thread and connections, so that their latency does not
//! include the generator's queue.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::{mpsc, oneshot};

use crate::fleet::args::{Args, Sdk};
use crate::fleet::cluster::StoredCluster;
use crate::fleet::meter::{Timings, arrivals};
use crate::fleet::network::{Network, Sharing};
use crate::fleet::population::Population;
use crate::fleet::report::{Counts, Figure, Round};
use crate::fleet::transport::Endpoint;
use crate::loadgen::stats::CallStats;
use crate::loadgen::thread::ProbeThread;

const ENDED: &str = "the thread for unlinks has ended";

pub(super) struct Probe {
    requests: mpsc::Sender<oneshot::Sender<anyhow::Result<Unlinks>>>,
    _thread: ProbeThread,
}

pub(super) struct Unlinks {
    delivery: CallStats,
    counts: (Counts, Counts),
}

impl Probe {
    /// Returns when the devices of the spare accounts are connected.
    pub(super) async fn start(
        args: &Args,
        sdk: Sdk,
        endpoint: &Endpoint,
        cluster: &StoredCluster<'_>,
    ) -> anyhow::Result<Self> {
        let env = cluster.harness.fixtures.env.clone();
        let id = cluster.harness.fixtures.cluster;
        let endpoint = endpoint.clone();
        let accounts = cluster.spare.clone();
        let per_second = args.unlinks.into();
        let length = args.phase_length();
        let (ready, is_ready) = oneshot::channel();
        let (requests, mut requested) = mpsc::channel::<oneshot::Sender<_>>(1);
        let thread = ProbeThread::spawn(move || async move {
            let mut population = Population::new(Network::new(&env, sdk, Rc::new(endpoint), id, Sharing::Pooled));
            let connected = population.connect(accounts).await;
            let _ = ready.send(connected.map(|accounts| population.spare = accounts));
            while let Some(reply) = requested.recv().await {
                let _ = reply.send(Unlinks::measure(&population, per_second, length).await);
            }
        })?;
        is_ready.await.context(ENDED)??;
        Ok(Self { requests, _thread: thread })
    }

    /// Starts unlinks for one phase, and waits for them.
    pub(super) async fn measure(&self) -> anyhow::Result<Unlinks> {
        let (reply, replied) = oneshot::channel();
        self.requests.send(reply).await.ok().context(ENDED)?;
        replied.await.context(ENDED)?
    }
}

impl Unlinks {
    async fn measure(population: &Population, per_second: f64, length: Duration) -> anyhow::Result<Self> {
        let delivery = Timings::new()?;
        let unlink = async |from| population.unlink(|| {}, || delivery.record_since(from)).await;
        arrivals(per_second, 3, |at| at < length, unlink).await;
        Ok(Self { delivery: delivery.stats(), counts: population.take_counts() })
    }

    pub(super) fn record(self, round: &mut Round, phase: &str, p99: Figure) {
        round.record_quantile(p99, &self.delivery, 0.99);
        round.count(&format!("unlinks, {phase}"), self.counts);
    }
}
