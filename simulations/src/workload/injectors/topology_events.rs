//! Region outages and operator actions during the fault phase. One task changes nodes, one changes shards and one
//! upgrades. An event is counted when it completes; one that is still incomplete long after healing is a violation.

use std::cell::Cell;
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_client::{Client, Error, request_id};
use kindred_core::limits::VOTERS_DEFAULT;
use kindred_recorder::driver::{Actor, Driver, LinkOptions, Reply, Route, TestAccount, Timing};
use kindred_wire::pb::admin::v1::{GetTopologyReply, NodeState, Survival};
use rand::rngs::StdRng;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use crate::faults::Injection;
use crate::summary::Violation;
use crate::trace;
use crate::workload::clients::Clients;
use crate::workload::operations::{account_migration, registration};
use crate::workload::plan::TopologyEvent;
use crate::workload::run_state::{Phase, Rollout, WorldCommand};
use crate::workload::script::nodes::is_settled;
use crate::workload::spec::WorkloadSpec;
use crate::world::setup::{ADDED_REGIONS_MAX, REGION_NAMES};

const RNG_STREAM: u64 = 1_100;
/// Simulated time after healing in which an event in progress must complete.
const COMPLETION_TIMEOUT: Duration = Duration::from_secs(90);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const ABORT_POLL_INTERVAL: Duration = Duration::from_millis(100);
/// About as long as a few batches of slots take to move.
const ABORT_WITHIN_MS: u64 = 600;
/// How likely a node is rolled back after its upgrade.
const ROLLBACK_CHANCE: f64 = 0.1;
/// Maximum shard splits in the fault phase. Each adds a Raft group to simulate.
const SPLITS_MAX: usize = 3;
/// Accounts that end a session after the last split. The new shard gets a sixth of them on average.
const ACCOUNTS_AFTER_SPLIT: usize = 15;
/// The cluster sizes that single joins and decommissions stay within.
const NODES: RangeInclusive<usize> = 5..=9;

/// Runs the spec's topology events until the fault phase is over and those in progress have completed.
pub async fn run(clients: &Clients, spec: &WorkloadSpec) {
    let (upgrades, others): (Vec<_>, Vec<_>) =
        spec.topology_events.iter().copied().partition(|kind| *kind == TopologyEvent::Upgraded);
    let (shard_events, node_events) = others.into_iter().partition(|kind| {
        matches!(
            kind,
            TopologyEvent::Split
                | TopologyEvent::Merged
                | TopologyEvent::Aborted
                | TopologyEvent::DirectoryMoved
                | TopologyEvent::RegionAdded
        )
    });
    let operator = |number| {
        let has_region = |node: &usize| clients.regions.iter().any(|region| spec.nodes[*node].starts_with(region));
        let spare = (clients.node_count()..spec.nodes.len()).filter(has_region).collect();
        Operator { clients, spec, rng: spec.rng(RNG_STREAM + number), spare, splits: 0 }
    };
    tokio::join!(operator(0).run(node_events), operator(1).run(shard_events), operator(2).run(upgrades));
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
                return self.finish(&kinds).await;
            }
            trace::line(format_args!("topology event: {}", kind.name()));
            let began = Instant::now();
            if self.execute(kind).await.is_some() {
                run_state.record_step("operator", kind.name(), began.elapsed());
            }
        }
    }

    /// Makes one more change after healing. No fault then breaks the streams that must notice it, and the final checks
    /// of placement meet every kind of policy.
    async fn finish(&mut self, kinds: &[TopologyEvent]) {
        if kinds.contains(&TopologyEvent::Split) && self.rng.random_bool(0.5) {
            // The limit is for the fault phase.
            self.splits = 0;
            self.move_slots(true).await;
            Box::pin(join_all((0..ACCOUNTS_AFTER_SPLIT).map(|number| self.end_session(number)))).await;
        }
        if kinds.contains(&TopologyEvent::PolicyChanged) {
            for region in 0..self.clients.regions.len() {
                self.change_policy(region).await;
            }
        }
        if kinds.contains(&TopologyEvent::LeaderChosen) && self.rng.random_bool(0.5) {
            self.choose_leader().await;
        }
    }

    /// Links and unlinks a companion of a new account.
    async fn end_session(&self, number: usize) -> Option<()> {
        let home = number % self.clients.regions.len();
        let account =
            TestAccount::register(&self.clients.driver, &format!("late{}", request_id(&self.clients.env)), home)
                .await?;
        let actor = account.actor("phone");
        let session = account.link(&actor, &LinkOptions::via(home, home)).await?.session;
        account.unlink(&actor, &account.primary(), session, Route::write(home)).await.map(drop)
    }

    /// Carries out one topology event. Returns `None` if it is not possible now or does not complete.
    async fn execute(&mut self, kind: TopologyEvent) -> Option<()> {
        let region = self.rng.random_range(0..self.clients.regions.len());
        let nodes = self.nodes_in(region);
        let for_ms = self.rng.random_range(4_000..18_000);
        let injection = match kind {
            TopologyEvent::RegionLost => Injection::PowerLoss { nodes, lose_per_mille: 1_000, down_ms: for_ms },
            TopologyEvent::RegionCut => Injection::Partition { nodes, clients: self.rng.random(), for_ms },
            TopologyEvent::RegionCutOneWay => Injection::OneWayPartition { nodes, clients: false, for_ms },
            TopologyEvent::HomeCut => {
                self.set_zone_survival(region).await?;
                Injection::Partition { nodes: self.nodes_in(region), clients: true, for_ms }
            }
            TopologyEvent::NodeReplaced => return self.replace(region).await,
            TopologyEvent::DirectoryMoved => return self.move_directory().await,
            TopologyEvent::RegionAdded => return Box::pin(self.add_region()).await,
            TopologyEvent::Grown => return self.grow().await,
            TopologyEvent::Scaled => return self.scale().await,
            TopologyEvent::Joined => return self.join().await,
            TopologyEvent::Decommissioned if self.clients.node_count() <= *NODES.start() => return None,
            TopologyEvent::Decommissioned => return self.shrink().await,
            TopologyEvent::Drained => return self.drain(region).await,
            TopologyEvent::Upgraded => return self.upgrade().await,
            TopologyEvent::Died => return self.die(region).await,
            TopologyEvent::PolicyChanged => return self.change_policy(region).await,
            TopologyEvent::LeaderChosen => return self.choose_leader().await,
            TopologyEvent::VotersChosen => return self.choose_voters().await,
            TopologyEvent::Aborted => return self.abort_transfer().await,
            TopologyEvent::Recovered => return self.recover().await,
            TopologyEvent::Split | TopologyEvent::Merged => return self.move_slots(kind == TopologyEvent::Split).await,
        };
        self.send_command(WorldCommand::Inject(injection)).await?;
        self.wait_under_faults(for_ms).await;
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
        let old = *self.nodes_in(region).choose(&mut self.rng)?;
        let new = self.spare_in(region)?;
        self.send_command(WorldCommand::Inject(Injection::Wipe { node: old, down_ms: 0 })).await?;
        self.add_node(new).await?;
        self.decommission(old).await
    }

    async fn scale(&mut self) -> Option<()> {
        for _ in 0..2 {
            let node = self.spare.pop()?;
            self.add_node(node).await?;
        }
        self.shrink().await?;
        self.shrink().await
    }

    async fn grow(&mut self) -> Option<()> {
        (self.clients.node_count() == 1).then_some(())?;
        self.set_voters(1).await;
        for _ in 1..VOTERS_DEFAULT {
            let node = self.spare.pop()?;
            self.add_node(node).await?;
        }
        self.set_voters(VOTERS_DEFAULT).await
    }

    async fn set_voters(&self, voters: u8) -> Option<()> {
        for known in self.call(Client::topology).await?.regions {
            self.call(async |client| client.set_region_policy(&known.region, known.survives(), voters.into()).await)
                .await?;
        }
        Some(())
    }

    /// Adds the next region, and its node if it has one. The node may start first, and must then wait.
    async fn add_region(&mut self) -> Option<()> {
        let run_state = &self.clients.run_state;
        let index = self.call(Client::topology).await?.regions.len();
        let name = *REGION_NAMES.get(index).filter(|_| index < self.clients.regions.len() + ADDED_REGIONS_MAX)?;
        let node = self.spec.nodes.iter().position(|node| node.starts_with(name));
        match node.filter(|_| self.rng.random()) {
            Some(node) => self.send_command(WorldCommand::AddNode(node)).await?,
            None => self.call(async |client| client.add_region(name).await).await?,
        }
        let serves = async |now: &GetTopologyReply| {
            // Only a request that was refused or lost is repeated: an accepted one must finish by itself.
            if now.shards.iter().all(|shard| shard.region != name) {
                self.call(async |client| client.add_region(name).await).await;
            }
            now.regions.len() > index
        };
        self.wait_for_topology(&format!("region {name} does not serve"), serves).await?;
        if let Some(node) = node.filter(|node| !run_state.members().contains(node)) {
            self.add_node(node).await?;
        }
        let mut driver = Driver::clone(&self.patient_driver());
        driver.regions = REGION_NAMES[..=index].iter().map(|name| (*name).to_owned()).collect();
        account_migration::populate(&Arc::new(driver), index).await;
        Some(())
    }

    async fn join(&mut self) -> Option<()> {
        let has_room = self.clients.node_count() < *NODES.end();
        let at = (0..self.spare.len()).choose(&mut self.rng).filter(|_| has_room)?;
        let node = self.spare.remove(at);
        self.add_node(node).await
    }

    async fn shrink(&mut self) -> Option<()> {
        // Keep a node in every region: a frontend opens tickets in its own region.
        let is_removable = |node: &usize| self.nodes_in(node % self.clients.regions.len()).len() > 1;
        let all: Vec<_> = self.clients.run_state.members().into_iter().filter(is_removable).collect();
        let node = *all.choose(&mut self.rng)?;
        self.decommission(node).await
    }

    /// Undrains the node after a random time, so that some of its replicas return while they are still moving away.
    async fn drain(&mut self, region: usize) -> Option<()> {
        let name = &self.spec.nodes[*self.nodes_in(region).choose(&mut self.rng)?];
        self.call(async |client| client.set_node_state(name, NodeState::Draining).await).await?;
        let for_ms = self.rng.random_range(500..10_000);
        self.wait_under_faults(for_ms).await;
        self.call(async |client| client.set_node_state(name, NodeState::Active).await).await.map(drop)
    }

    async fn die(&mut self, region: usize) -> Option<()> {
        let node = *self.nodes_in(region).choose(&mut self.rng)?;
        let down_ms = self.spec.replace_after_ms + self.rng.random_range(1_000..8_000);
        self.send_command(WorldCommand::Inject(Injection::Crash { node, down_ms })).await?;
        self.wait_under_faults(down_ms / 2).await;
        Some(())
    }

    /// Upgrades the nodes in turn and rolls some back, until the upgrade is finalized. The world refuses to upgrade a
    /// node that is down or already runs the current release.
    async fn upgrade(&mut self) -> Option<()> {
        let run_state = &self.clients.run_state;
        (run_state.rollout() == Rollout::Mixed).then_some(())?;
        while run_state.rollout() != Rollout::Finalized {
            (run_state.phase() == Phase::Faults).then_some(())?;
            for node in run_state.members() {
                if run_state.send_command(WorldCommand::Inject(Injection::Upgrade { node, down_ms: 200 })).await {
                    sleep(POLL_INTERVAL).await;
                    if self.rng.random_bool(ROLLBACK_CHANCE) {
                        run_state.send_command(WorldCommand::Inject(Injection::Rollback { node, down_ms: 200 })).await;
                    }
                }
            }
            let node = run_state.members().into_iter().choose(&mut self.rng)?;
            run_state.send_command(WorldCommand::Inject(Injection::FinalizeUpgrade { node })).await;
            sleep(POLL_INTERVAL).await;
        }
        Some(())
    }

    async fn change_policy(&mut self, region: usize) -> Option<()> {
        let name = &self.clients.regions[region];
        let survives = if self.rng.random_bool(0.5) { Survival::Zone } else { Survival::Region };
        let learners = [None, None, Some(0), Some(1), Some(2)][self.rng.random_range(0..5_usize)];
        let is_confined = self.rng.random_bool(0.4);
        self.call(async |client| client.set_region_policy(name, survives, VOTERS_DEFAULT.into()).await).await?;
        self.call(async |client| client.set_replica_policy(name, learners, is_confined).await).await.map(drop)
    }

    /// The cluster refuses a node outside the home region if a voter is there, so this takes one attempt.
    async fn choose_leader(&mut self) -> Option<()> {
        let topology = self.call(Client::topology).await?;
        let shard = topology.shards.choose(&mut self.rng)?;
        let voter = shard.members.iter().filter(|member| member.votes).choose(&mut self.rng)?;
        self.clients.client(0).transfer_leader(shard.shard, &voter.node).await.ok()
    }

    async fn choose_voters(&mut self) -> Option<()> {
        let shard = self.call(Client::topology).await?.shards.choose(&mut self.rng)?.shard;
        let nodes = self.clients.run_state.members().into_iter().sample(&mut self.rng, VOTERS_DEFAULT.into());
        let voters: Vec<_> = nodes.into_iter().map(|node| self.spec.nodes[node].clone()).collect();
        let moved = self.call(async |client| client.move_shard(shard, &voters).await).await;
        let for_ms = self.rng.random_range(500..10_000);
        self.wait_under_faults(for_ms).await;
        self.call(async |client| client.move_shard(shard, &[]).await).await.and(moved)
    }

    async fn wait_under_faults(&self, for_ms: u64) {
        _ = tokio::time::timeout(Duration::from_millis(for_ms), self.clients.run_state.wait(Phase::Heal)).await;
    }

    async fn recover(&self) -> Option<()> {
        self.send_command(WorldCommand::RecoverUpToDate).await?;
        self.wait_until_settled().await
    }

    async fn move_slots(&mut self, is_split: bool) -> Option<()> {
        let started = self.start_transfer(is_split).await;
        let mut rng = StdRng::from_rng(&mut self.rng);
        let driver = self.patient_driver();
        // The migration may have started even if no reply arrived.
        let load =
            async |is_over: &dyn Fn() -> bool| account_migration::migrate_until(&driver, &mut rng, &is_over).await;
        self.finish_transfer_under(load).await.and(started)
    }

    /// Waits for the end of the slot migration, and runs `load` until then or until the faults are healed.
    async fn finish_transfer_under(&self, load: impl AsyncFnOnce(&dyn Fn() -> bool)) -> Option<()> {
        let is_done = Cell::new(false);
        let finish = async {
            let finished =
                self.wait_for_topology("slot migration is still running", async |now| now.transfer.is_none()).await;
            is_done.set(true);
            finished
        };
        let is_over = || is_done.get() || self.clients.run_state.phase() != Phase::Faults;
        tokio::join!(finish, Box::pin(load(&is_over))).0
    }

    fn patient_driver(&self) -> Arc<Driver> {
        self.clients.with_retries(Timing::DEFAULT.deadline, POLL_INTERVAL)
    }

    /// Aborts a new transfer while its shard is bootstrapped or, more often, while its slots move.
    async fn abort_transfer(&mut self) -> Option<()> {
        let is_split = self.splits < SPLITS_MAX && self.rng.random_bool(0.3);
        self.start_transfer(is_split).await?;
        let waits_for_slots = self.rng.random_bool(0.8);
        let epoch = loop {
            let topology = self.call(Client::topology).await?;
            let is_waiting = waits_for_slots && self.clients.run_state.phase() == Phase::Faults;
            if !topology.transfer?.is_founding || !is_waiting {
                break topology.map_epoch;
            }
            sleep(ABORT_POLL_INTERVAL).await;
        };
        sleep(Duration::from_millis(self.rng.random_range(0..ABORT_WITHIN_MS))).await;
        self.call(async |client| client.abort_slot_transfer(epoch).await).await
    }

    async fn start_transfer(&mut self, is_split: bool) -> Option<()> {
        let topology = self.call(Client::topology).await.filter(|_| !is_split || self.splits < SPLITS_MAX)?;
        let owners = || topology.shards.iter().filter(|shard| shard.slots > 0);
        let pairs = owners().flat_map(|from| owners().map(move |to| (from, to)));
        let pairs = pairs.filter(|(from, to)| from.region == to.region && (is_split || from.shard > to.shard));
        let (from, to) = pairs.choose(&mut self.rng)?;
        let into = (!is_split).then_some(to.shard);
        let started = self.call(async |client| client.move_slots(from.shard, into, topology.map_epoch).await).await;
        self.splits += usize::from(is_split);
        started
    }

    /// Splits the account directory if it has one shard, and merges two of its shards otherwise.
    async fn move_directory(&mut self) -> Option<()> {
        let topology = self.call(Client::topology).await?;
        let metadata = topology.shards.first()?.shard;
        let owners = topology.shards.iter().filter(|shard| shard.region.is_empty() && shard.slots > 0);
        let (from, into) = match owners.map(|shard| shard.shard).collect::<Vec<_>>()[..] {
            [first, .., last] if first != metadata => (last, Some(first)),
            _ if self.splits >= SPLITS_MAX => return None,
            [first, ..] => (first, None),
            [] => (metadata, None),
        };
        self.splits += usize::from(into.is_none());
        let started = self.call(async |client| client.move_slots(from, into, topology.map_epoch).await).await;
        let is_moving = async |now: &GetTopologyReply| now.transfer.is_none_or(|transfer| !transfer.is_founding);
        self.wait_for_topology("the new directory shard has not started", is_moving).await?;
        let seed = self.rng.random();
        let driver = self.patient_driver();
        let nodes = self.clients.node_count();
        let load = async |is_over: &dyn Fn() -> bool| registration::race_until((&driver, nodes), seed, &is_over).await;
        self.finish_transfer_under(load).await.and(started)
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
        let condition = async |topology: &GetTopologyReply| {
            topology.nodes.iter().any(|known| known.name == *name && known.state() == state)
        };
        self.wait_for_topology(&format!("{name} is not {state:?}"), condition).await
    }

    async fn wait_until_settled(&self) -> Option<()> {
        self.wait_for_topology("replicas do not match the placement", async |topology| {
            is_settled(topology, &self.clients.run_state).await
        })
        .await
    }

    async fn wait_for_topology(&self, failure: &str, condition: impl AsyncFn(&GetTopologyReply) -> bool) -> Option<()> {
        let run_state = &self.clients.run_state;
        let mut healed = None;
        loop {
            let topology = self.call(Client::topology).await?;
            if condition(&topology).await {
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
