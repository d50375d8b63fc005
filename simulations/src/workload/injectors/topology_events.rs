//! Region outages and operator actions during the fault phase. One task changes nodes and another changes shards. An
//! event is counted when it completes; one that is still incomplete long after healing is a violation.

use std::time::Duration;

use kindred_client::{Client, Error};
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_recorder::driver::{Actor, Reply, Route};
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, Survival};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::time::{Instant, sleep};

use crate::faults::Injection;
use crate::summary::Violation;
use crate::trace;
use crate::workload::clients::Clients;
use crate::workload::plan::TopologyEvent;
use crate::workload::run_state::{Phase, WorldCommand};
use crate::workload::script::nodes::is_settled;
use crate::workload::spec::WorkloadSpec;

const RNG_STREAM: u64 = 1_100;
/// Simulated time after healing in which an event in progress must complete.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Maximum shard splits per run. Each adds a Raft group to simulate.
const SPLITS_MAX: usize = 3;

/// Runs the spec's topology events until the fault phase is over and those in progress have completed.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let (shard_events, node_events) =
        spec.topology_events.iter().partition(|kind| matches!(kind, TopologyEvent::Split | TopologyEvent::Merged));
    let operator = |number| {
        let spare = (clients.node_count()..spec.nodes.len()).collect();
        Operator { clients, spec, rng: spec.rng(RNG_STREAM + number), spare, splits: 0 }
    };
    tokio::join!(operator(0).run(node_events), operator(1).run(shard_events));
}

struct Operator<'a> {
    clients: &'a Clients,
    spec: &'a WorkloadSpec,
    rng: StdRng,
    /// Nodes that have never been in the cluster.
    spare: Vec<usize>,
    splits: usize,
}

impl Operator<'_> {
    async fn run(mut self, kinds: Vec<TopologyEvent>) {
        let run_state = &self.clients.run_state;
        while let Some(kind) = kinds.choose(&mut self.rng).copied() {
            sleep(Duration::from_millis(self.rng.random_range(200..5_000))).await;
            if run_state.phase() != Phase::Faults {
                return;
            }
            trace::line(format_args!("topology event: {}", kind.name()));
            let began = Instant::now();
            if self.execute(kind).await.is_some() {
                run_state.record_step("operator", kind.name(), began.elapsed());
            }
        }
    }

    /// Carries out one topology event. Returns `None` if it is not possible now or does not complete.
    async fn execute(&mut self, kind: TopologyEvent) -> Option<()> {
        let region = self.rng.random_range(0..self.clients.regions.len());
        let (nodes, for_ms) = (self.nodes_in(region), self.rng.random_range(4_000..18_000));
        let injection = match kind {
            TopologyEvent::RegionLost => Injection::PowerLoss { nodes, lose_per_mille: 1_000, down_ms: for_ms },
            TopologyEvent::RegionCut => Injection::Partition { nodes, clients: self.rng.random(), for_ms },
            TopologyEvent::RegionCutOneWay => Injection::OneWayPartition { nodes, clients: false, for_ms },
            TopologyEvent::HomeCut => {
                self.set_zone_survival(region).await?;
                Injection::Partition { nodes: self.nodes_in(region), clients: true, for_ms }
            }
            TopologyEvent::NodeReplaced => return self.replace(region).await,
            TopologyEvent::Scaled => return self.scale().await,
            TopologyEvent::Recovered => return self.recover().await,
            TopologyEvent::Split | TopologyEvent::Merged => return self.move_slots(kind == TopologyEvent::Split).await,
        };
        self.send_command(WorldCommand::Inject(injection)).await?;
        _ = tokio::time::timeout(Duration::from_millis(for_ms), self.clients.run_state.wait(Phase::Heal)).await;
        Some(())
    }

    fn nodes_in(&self, region: usize) -> Vec<usize> {
        let members = self.clients.run_state.members().into_iter();
        members.filter(|node| node % self.clients.regions.len() == region).collect()
    }

    fn spare_in(&mut self, region: usize) -> Option<usize> {
        let at = self.spare.iter().position(|node| node % self.clients.regions.len() == region)?;
        Some(self.spare.remove(at))
    }

    async fn set_zone_survival(&mut self, region: usize) -> Option<()> {
        while self.nodes_in(region).len() < VOTERS_DEFAULT.into() {
            let node = self.spare_in(region)?;
            self.add_node(node).await?;
        }
        let name = &self.clients.regions[region];
        self.call(async |client| client.set_region_policy(name, Survival::Zone, VOTERS_DEFAULT.into()).await).await?;
        self.wait_until_settled().await
    }

    async fn replace(&mut self, region: usize) -> Option<()> {
        let (old, new) = (*self.nodes_in(region).choose(&mut self.rng)?, self.spare_in(region)?);
        self.send_command(WorldCommand::Inject(Injection::Wipe { node: old, down_ms: 0 })).await?;
        self.add_node(new).await?;
        self.decommission(old).await
    }

    async fn scale(&mut self) -> Option<()> {
        for _ in 0..2 {
            let node = self.spare.pop()?;
            self.add_node(node).await?;
        }
        for _ in 0..2 {
            // Keep a node in every region: a frontend opens tickets in its own region.
            let is_removable = |node: &usize| self.nodes_in(node % self.clients.regions.len()).len() > 1;
            let all: Vec<_> = self.clients.run_state.members().into_iter().filter(is_removable).collect();
            let node = *all.choose(&mut self.rng)?;
            self.decommission(node).await?;
        }
        Some(())
    }

    async fn recover(&self) -> Option<()> {
        self.send_command(WorldCommand::RecoverUpToDate).await?;
        self.wait_until_settled().await
    }

    async fn move_slots(&mut self, is_split: bool) -> Option<()> {
        let topology = self.call(Client::topology).await.filter(|_| !is_split || self.splits < SPLITS_MAX)?;
        let owners = || topology.shards.iter().filter(|shard| shard.slots > 0);
        let pairs = owners().flat_map(|from| owners().map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from.region == to.region && (is_split || from.shard > to.shard));
        let (from, to) = pairs.choose(&mut self.rng)?;
        let into = (!is_split).then_some(to.shard);
        let started = self.call(async |client| client.move_slots(from.shard, into, topology.map_epoch).await).await;
        self.splits += usize::from(is_split);
        // The migration may have started even if no reply arrived.
        self.wait_for_topology("slot migration is still running", |now| now.transfer.is_none()).await.and(started)
    }

    async fn add_node(&self, node: usize) -> Option<()> {
        self.send_command(WorldCommand::AddNode(node)).await?;
        self.wait_for_state(node, NodeState::Active).await
    }

    async fn decommission(&self, node: usize) -> Option<()> {
        let name = &self.spec.nodes[node];
        self.call(async |client| client.set_node_state(name, NodeState::Leaving).await).await?;
        self.wait_for_state(node, NodeState::Gone).await?;
        self.send_command(WorldCommand::RemoveNode(node)).await
    }

    async fn wait_for_state(&self, node: usize, state: NodeState) -> Option<()> {
        let name = &self.spec.nodes[node];
        let condition = |topology: &GetTopologyReply| {
            topology.nodes.iter().any(|known| known.name == *name && known.state() == state)
        };
        self.wait_for_topology(&format!("{name} is not {state:?}"), condition).await
    }

    async fn wait_until_settled(&self) -> Option<()> {
        self.wait_for_topology("voters do not match the placement", |topology| {
            is_settled(topology, self.clients.node_count())
        })
        .await
    }

    async fn wait_for_topology(&self, failure: &str, condition: impl Fn(&GetTopologyReply) -> bool) -> Option<()> {
        let (run_state, mut healed) = (&self.clients.run_state, None);
        loop {
            let topology = self.call(Client::topology).await?;
            if condition(&topology) {
                return Some(());
            }
            if run_state.phase() > Phase::Faults
                && healed.get_or_insert_with(Instant::now).elapsed() > COMPLETION_TIMEOUT
            {
                trace::line(format_args!("{topology:?}"));
                let text = format!("{failure} {} s after healing", COMPLETION_TIMEOUT.as_secs());
                run_state.report_violation(Violation::new("liveness", text));
                return None;
            }
            sleep(POLL_INTERVAL).await;
        }
    }

    /// Makes an operator call with retries. Returns `None` if it is refused, or gets no reply even after faults heal.
    async fn call<T>(&self, call: impl AsyncFn(&Client) -> Result<T, Error>) -> Option<T> {
        let actor = Actor::new("operator");
        loop {
            let has_healed = self.clients.run_state.phase() > Phase::Faults;
            match self.clients.retry(&actor, Route::read(0), async |caller| call(caller.client).await).await {
                Reply::Unknown if !has_healed => {}
                result => return result.ok(),
            }
        }
    }

    async fn send_command(&self, command: WorldCommand) -> Option<()> {
        self.clients.run_state.send_command(command).await.then_some(())
    }
}
