//! Region outages and operator actions during the fault phase. One task changes nodes and another changes shards. An
//! event is counted when it completes; one that is still incomplete long after healing is a violation.

use std::time::Duration;

use kindred_check::Note;
use kindred_client::{Client, Error};
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_recorder::driver::{Actor, Reply, Route};
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, Survival};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use serde::Deserialize;
use tokio::time::{Instant, sleep};

use super::design::Design;
use super::people::People;
use super::stage::{Order, Phase};
use super::story::nodes::is_settled;
use crate::faults::Injection;
use crate::summary::Violation;

const CHANCE: u64 = 1_100;
/// Simulated time after healing in which an event in progress must complete.
const THROUGH_WITHIN: Duration = Duration::from_secs(90);
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Splits per run. Each adds a Raft group to simulate.
const SPLITS_MAX: usize = 3;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Upheaval {
    /// All nodes of a region lose power, for long enough to be demoted from voters.
    RegionLost,
    /// A region is partitioned from the others.
    RegionCut,
    /// A region is partitioned in one direction.
    RegionCutOneWay,
    /// A region gets three nodes and all voters of its shards, and is then partitioned.
    HomeCut,
    /// A node loses its disk, a new node joins, and the first is decommissioned.
    NodeReplaced,
    /// Two nodes join and two leave.
    Scaled,
    /// All nodes except an up-to-date one are destroyed, and the cluster is recovered from it.
    Recovered,
    /// A shard is split.
    Split,
    /// A shard is merged into another.
    Merged,
}

impl Upheaval {
    /// The name used in scenario files, histories and summaries.
    pub fn word(self) -> &'static str {
        match self {
            Self::RegionLost => "region_lost",
            Self::RegionCut => "region_cut",
            Self::RegionCutOneWay => "region_cut_one_way",
            Self::HomeCut => "home_cut",
            Self::NodeReplaced => "node_replaced",
            Self::Scaled => "scaled",
            Self::Recovered => "recovered",
            Self::Split => "split",
            Self::Merged => "merged",
        }
    }
}

/// Runs the spec's topology events until the fault phase is over and those in progress have completed.
pub async fn bring_about(people: &People, design: &Design) {
    let (of_shards, of_nodes) =
        design.upheavals.iter().partition(|kind| matches!(kind, Upheaval::Split | Upheaval::Merged));
    let operator = |number| {
        let spare = (people.node_count()..design.nodes.len()).collect();
        Operator { people, design, chance: design.chance(CHANCE + number), spare, splits: 0 }
    };
    tokio::join!(operator(0).run(of_nodes), operator(1).run(of_shards));
}

struct Operator<'a> {
    people: &'a People,
    design: &'a Design,
    chance: StdRng,
    /// Nodes that have never been in the cluster.
    spare: Vec<usize>,
    splits: usize,
}

impl Operator<'_> {
    async fn run(mut self, kinds: Vec<Upheaval>) {
        let stage = &self.people.stage;
        while let Some(kind) = kinds.choose(&mut self.chance).copied() {
            sleep(Duration::from_millis(self.chance.random_range(200..5_000))).await;
            if stage.phase() != Phase::Storm {
                return;
            }
            crate::trace::line(format_args!("topology event: {}", kind.word()));
            let began = Instant::now();
            if self.does(kind).await.is_some() {
                let ms = u64::try_from(began.elapsed().as_millis()).unwrap_or(u64::MAX);
                stage.recorder.note("operator", Note::Step { name: kind.word().into(), ms });
            }
        }
    }

    /// Returns `None` if the event is not possible now or does not complete.
    async fn does(&mut self, kind: Upheaval) -> Option<()> {
        let region = self.chance.random_range(0..self.people.regions.len());
        let (nodes, for_ms) = (self.nodes_in(region), self.chance.random_range(4_000..18_000));
        let injection = match kind {
            Upheaval::RegionLost => Injection::PowerLoss { nodes, lose_per_mille: 1_000, down_ms: for_ms },
            Upheaval::RegionCut => Injection::Partition { nodes, clients: self.chance.random(), for_ms },
            Upheaval::RegionCutOneWay => Injection::OneWayPartition { nodes, clients: false, for_ms },
            Upheaval::HomeCut => {
                self.vote_at_home(region).await?;
                Injection::Partition { nodes: self.nodes_in(region), clients: true, for_ms }
            }
            Upheaval::NodeReplaced => return self.replace(region).await,
            Upheaval::Scaled => return self.scale().await,
            Upheaval::Recovered => return self.recover().await,
            Upheaval::Split | Upheaval::Merged => return self.move_slots(kind == Upheaval::Split).await,
        };
        self.order(Order::Inject(injection)).await?;
        _ = tokio::time::timeout(Duration::from_millis(for_ms), self.people.stage.wait(Phase::Heal)).await;
        Some(())
    }

    fn nodes_in(&self, region: usize) -> Vec<usize> {
        self.people.stage.serving().into_iter().filter(|node| node % self.people.regions.len() == region).collect()
    }

    fn spare_in(&mut self, region: usize) -> Option<usize> {
        let at = self.spare.iter().position(|node| node % self.people.regions.len() == region)?;
        Some(self.spare.remove(at))
    }

    async fn vote_at_home(&mut self, region: usize) -> Option<()> {
        while self.nodes_in(region).len() < VOTERS_DEFAULT.into() {
            let node = self.spare_in(region)?;
            self.enter(node).await?;
        }
        let name = &self.people.regions[region];
        self.ask(async |client| client.set_region_policy(name, Survival::Zone, VOTERS_DEFAULT.into()).await).await?;
        self.settled().await
    }

    async fn replace(&mut self, region: usize) -> Option<()> {
        let (old, new) = (*self.nodes_in(region).choose(&mut self.chance)?, self.spare_in(region)?);
        self.order(Order::Inject(Injection::Wipe { node: old, down_ms: 0 })).await?;
        self.enter(new).await?;
        self.decommission(old).await
    }

    async fn scale(&mut self) -> Option<()> {
        for _ in 0..2 {
            let node = self.spare.pop()?;
            self.enter(node).await?;
        }
        for _ in 0..2 {
            // Keep a node in every region: a frontend opens tickets in its own region.
            let may_go = |node: &usize| self.nodes_in(node % self.people.regions.len()).len() > 1;
            let all: Vec<_> = self.people.stage.serving().into_iter().filter(may_go).collect();
            let node = *all.choose(&mut self.chance)?;
            self.decommission(node).await?;
        }
        Some(())
    }

    async fn recover(&self) -> Option<()> {
        self.order(Order::RecoverWhole).await?;
        self.settled().await
    }

    async fn move_slots(&mut self, is_split: bool) -> Option<()> {
        let topology = self.ask(Client::topology).await.filter(|_| !is_split || self.splits < SPLITS_MAX)?;
        let owners = || topology.shards.iter().filter(|shard| shard.slots > 0);
        let pairs = owners().flat_map(|from| owners().map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from.region == to.region && (is_split || from.shard > to.shard));
        let (from, to) = pairs.choose(&mut self.chance)?;
        let into = (!is_split).then_some(to.shard);
        let begun = self.ask(async |client| client.move_slots(from.shard, into, topology.map_epoch).await).await;
        self.splits += usize::from(is_split);
        // The migration may have started even if no reply arrived.
        self.until("slot migration is still running", |now| now.transfer.is_none()).await.and(begun)
    }

    async fn enter(&self, node: usize) -> Option<()> {
        self.order(Order::Enter(node)).await?;
        self.until_it_is(node, NodeState::Active).await
    }

    async fn decommission(&self, node: usize) -> Option<()> {
        let name = &self.design.nodes[node];
        self.ask(async |client| client.set_node_state(name, NodeState::Leaving).await).await?;
        self.until_it_is(node, NodeState::Gone).await?;
        self.order(Order::Retire(node)).await
    }

    async fn until_it_is(&self, node: usize, state: NodeState) -> Option<()> {
        let name = &self.design.nodes[node];
        let is_so =
            |now: &GetTopologyReply| now.nodes.iter().any(|known| known.name == *name && known.state() == state);
        self.until(&format!("{name} is not {state:?}"), is_so).await
    }

    async fn settled(&self) -> Option<()> {
        self.until("voters do not match the placement", |now| is_settled(now, self.people.node_count())).await
    }

    async fn until(&self, or_else: &str, is_so: impl Fn(&GetTopologyReply) -> bool) -> Option<()> {
        let (stage, mut healed) = (&self.people.stage, None);
        loop {
            let now = self.ask(Client::topology).await?;
            if is_so(&now) {
                return Some(());
            }
            if stage.phase() > Phase::Storm && healed.get_or_insert_with(Instant::now).elapsed() > THROUGH_WITHIN {
                crate::trace::line(format_args!("{now:?}"));
                let text = format!("{or_else} {} s after healing", THROUGH_WITHIN.as_secs());
                stage.violates(Violation::new("liveness", text));
                return None;
            }
            sleep(LOOK_EVERY).await;
        }
    }

    /// Returns `None` if the call is refused, or gets no reply even after healing.
    async fn ask<T>(&self, call: impl AsyncFn(&Client) -> Result<T, Error>) -> Option<T> {
        let who = Actor::new("operator");
        loop {
            let has_healed = self.people.stage.phase() > Phase::Storm;
            match self.people.retry(&who, Route::read(0), async |ask| call(ask.client).await).await {
                Reply::Unknown if !has_healed => {}
                told => return told.ok(),
            }
        }
    }

    async fn order(&self, order: Order) -> Option<()> {
        self.people.stage.order(order).await.then_some(())
    }
}
