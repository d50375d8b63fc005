//! Unlinks at a steady rate. Their devices have their own thread and connections, so that their latency does not
//! include the generator's queue.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Context as _;
use tokio::sync::{mpsc, oneshot};
use tokio::task::LocalSet;

use crate::devices::{Endpoint, Network, Population, Sharing};
use crate::fleet::{Args, Deployment};
use crate::harness::load::{Latencies, open_loop};
use crate::harness::report::{Figure, Incidents, Round};

const ENDED: &str = "the thread for unlinks has ended";

/// Its thread ends when it is dropped.
pub(super) struct Probe {
    requests: mpsc::Sender<oneshot::Sender<Unlinks>>,
}

pub(super) struct Unlinks {
    delivery: Latencies,
    incidents: Incidents,
}

impl Probe {
    /// Returns when the devices of the spare accounts are connected.
    pub(super) async fn start(args: &Args, endpoint: &Endpoint, deployment: &Deployment) -> anyhow::Result<Self> {
        let env = deployment.cluster.env.clone();
        let id = deployment.cluster.id;
        let endpoint = endpoint.clone();
        let accounts = deployment.spare.pairs();
        let per_second = args.unlinks.into();
        let length = args.phase_length();
        let (ready, is_ready) = oneshot::channel();
        let (requests, mut requested) = mpsc::channel::<oneshot::Sender<_>>(1);
        let runtime = kindred_process::runtime(1)?;
        let thread = std::thread::Builder::new().spawn(move || {
            LocalSet::new().block_on(&runtime, async {
                let mut population = Population::new(Network::new(&env, Rc::new(endpoint), id, Sharing::Pooled));
                let connected = population.connect(accounts).await;
                let _ = ready.send(connected.map(|accounts| population.spare = accounts));
                while let Some(reply) = requested.recv().await {
                    let _ = reply.send(Unlinks::measure(&population, per_second, length).await);
                }
            });
        });
        thread.context("start the thread for unlinks")?;
        is_ready.await.context(ENDED)??;
        Ok(Self { requests })
    }

    /// Starts unlinks for one phase, and waits for them.
    pub(super) async fn measure(&self) -> anyhow::Result<Unlinks> {
        let (reply, replied) = oneshot::channel();
        self.requests.send(reply).await.ok().context(ENDED)?;
        replied.await.context(ENDED)
    }
}

impl Unlinks {
    async fn measure(population: &Population, per_second: f64, length: Duration) -> Self {
        let delivery = Latencies::default();
        let unlink = async |from| population.unlink(|| {}, || delivery.record_since(from)).await;
        open_loop(per_second, 3, |at| at < length, unlink).await;
        Self { delivery, incidents: population.take_incidents() }
    }

    pub(super) fn record(self, round: &mut Round, phase: &str, p99: Figure) {
        round.record_quantile(p99, &self.delivery, 0.99);
        round.count(&format!("unlinks, {phase}"), self.incidents);
    }
}
