//! Injects the planned faults and restarts the nodes after each one.

use std::collections::BTreeMap;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context as _, bail};
use kindred_check::Note;
use kindred_core::id::ShardId;
use kindred_launcher::cluster::Cluster;
use kindred_launcher::failpoints::FailpointClients;
use kindred_recorder::driver::TestAccount;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::plan::{Fault, Plan};
use super::progress::Progress;
use super::world::World;
use crate::harness::ExitHook;

/// How long the cluster has to recover from a fault.
pub(super) const HEAL_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a killed node stays down. Occasionally it stays down much longer, so that it has to catch up.
const DOWN_MS: std::ops::Range<u64> = 0..250;
const LONG_DOWN_MS: std::ops::Range<u64> = 1_500..4_000;
const LONG_DOWN_PROBABILITY: f64 = 0.06;
/// How long a node stays frozen: longer than the leader's lease plus an election, at most 500 ms each.
const FROZEN_MS: std::ops::Range<u64> = 1_200..2_600;
const FAULT_INTERVAL_MS: std::ops::Range<u64> = 0..350;
/// The probability that the next fault does not wait for recovery. It may then kill a node that is still starting, or a
/// second node, which costs the quorum.
const OVERLAP_PROBABILITY: f64 = 0.15;
/// How long to wait for an in-flight write to interrupt.
const WRITE_WAIT_TIMEOUT: Duration = Duration::from_secs(4);
/// The run fails after more than this many consecutive missed faults.
const MISSES_MAX: u64 = 25;

pub(super) struct Injector<'w, 'c> {
    pub(super) world: &'w World,
    pub(super) cluster: &'c mut Cluster,
    pub(super) failpoints: FailpointClients,
    pub(super) rng: StdRng,
    /// The current account for failpoint kills in each home region.
    pub(super) accounts: BTreeMap<usize, TestAccount>,
    pub(super) accounts_created: u64,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) injected: u64,
    pub(super) kills: u64,
    /// Attempts in which the condition for the fault did not arise.
    pub(super) missed: u64,
}

pub(super) enum Injection {
    /// The fault was injected and killed this many processes (0 for a freeze).
    Hit(u64),
    Missed,
}

impl<'w, 'c> Injector<'w, 'c> {
    pub(super) fn new(world: &'w World, cluster: &'c mut Cluster, failpoints: FailpointClients, seed: u64) -> Self {
        let rng = StdRng::seed_from_u64(seed ^ 0x5eed_0000);
        Self { world, cluster, failpoints, rng, accounts: BTreeMap::new(), accounts_created: 0 }
    }

    /// Injects faults until `kills` processes have been killed. `tallies` is up to date even after an error.
    pub(super) async fn run(
        &mut self,
        kills: u64,
        plan: &mut Plan,
        tallies: &mut BTreeMap<Fault, Tally>,
        progress: &Progress,
    ) -> anyhow::Result<()> {
        let mut killed = 0;
        let mut missed = 0;
        loop {
            // On a busy machine a kind of fault may have been missed every time. Retry those at the end.
            let never_injected =
                || Fault::all().find(|fault| tallies.get(fault).is_none_or(|tally| tally.injected == 0));
            let Some(fault) = (if killed < kills { Some(plan.next()) } else { never_injected() }) else { break };
            progress.set_fault(fault);
            let injection = self.inject(fault).await.with_context(|| format!("inject fault {}", fault.name()))?;
            let tally = tallies.entry(fault).or_default();
            match injection {
                Injection::Hit(processes) => {
                    (tally.injected, tally.kills) = (tally.injected + 1, tally.kills + processes);
                    (killed, missed) = (killed + processes, 0);
                }
                Injection::Missed => {
                    (tally.missed, missed) = (tally.missed + 1, missed + 1);
                    if missed > MISSES_MAX {
                        bail!("more than {MISSES_MAX} consecutive faults could not be injected");
                    }
                }
            }
            // Clients skip nodes that are marked down. If all are, there is no traffic for the next fault to interrupt.
            let is_any_up = (0..self.world.node_count()).any(|node| self.world.is_up(node));
            if !is_any_up || !self.rng.random_bool(OVERLAP_PROBABILITY) {
                self.heal().await?;
                self.sleep_random(FAULT_INTERVAL_MS).await;
            }
            progress.set_kills(killed, self.world);
        }
        self.heal().await
    }

    pub(super) async fn inject(&mut self, fault: Fault) -> anyhow::Result<Injection> {
        match fault {
            Fault::Leader => {
                let (shard, leader) = self.random_leader().await?;
                self.kill_and_restart(leader, fault, Some(shard)).await
            }
            Fault::Follower => {
                let (shard, leader) = self.random_leader().await?;
                let node = self.other_than(leader);
                self.kill_and_restart(node, fault, Some(shard)).await
            }
            Fault::Frontend => match self.find_busy_frontend().await? {
                Some((node, shard)) => self.kill_and_restart(node, fault, Some(shard)).await,
                None => Ok(Injection::Missed),
            },
            Fault::PowerLoss => self.kill_all().await,
            Fault::Freeze => self.freeze().await,
            Fault::At(point) => self.kill_at(point).await,
        }
    }

    async fn random_leader(&mut self) -> anyhow::Result<(ShardId, usize)> {
        let shards = self.world.map.shards();
        let (shard, _) = *shards.choose(&mut self.rng).context("the shard map is empty")?;
        Ok((shard, self.failpoints.leader(shard, HEAL_TIMEOUT).await?))
    }

    pub(super) fn other_than(&mut self, node: usize) -> usize {
        let count = self.world.node_count();
        (node + self.rng.random_range(1..count)) % count
    }

    /// Finds a node that is handling a write but leads none of the shards involved.
    async fn find_busy_frontend(&mut self) -> anyhow::Result<Option<(usize, ShardId)>> {
        let mut leaders = BTreeMap::new();
        for (shard, _) in self.world.map.shards() {
            leaders.insert(shard, self.failpoints.leader(shard, HEAL_TIMEOUT).await?);
        }
        let deadline = Instant::now() + WRITE_WAIT_TIMEOUT;
        while Instant::now() < deadline {
            let mut writes = self.world.write_routes();
            writes.retain(|(node, shards)| shards.iter().all(|shard| leaders.get(shard) != Some(node)));
            if let Some((node, shards)) = writes.choose(&mut self.rng)
                && let Some(shard) = shards.first()
            {
                return Ok(Some((*node, *shard)));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(None)
    }

    async fn kill_and_restart(
        &mut self,
        node: usize,
        fault: Fault,
        shard: Option<ShardId>,
    ) -> anyhow::Result<Injection> {
        self.kill(node, fault, shard, None);
        self.restart(node).await?;
        Ok(Injection::Hit(1))
    }

    pub(super) fn kill(&mut self, node: usize, fault: Fault, shard: Option<ShardId>, log_index: Option<u64>) {
        self.world.note_kill("chaos", node, fault.name(), shard, log_index);
        self.cluster.nodes[node].kill();
    }

    /// Restarts a node after a random delay. [`Self::heal`] waits until it is ready.
    pub(super) async fn restart(&mut self, node: usize) -> anyhow::Result<()> {
        let down = if self.rng.random_bool(LONG_DOWN_PROBABILITY) { LONG_DOWN_MS } else { DOWN_MS };
        self.sleep_random(down).await;
        self.start(node)
    }

    pub(super) fn start(&mut self, node: usize) -> anyhow::Result<()> {
        self.world.respawn("chaos", self.cluster, node)
    }

    /// Simulates a power loss: kills all nodes, then restarts them in turn from a random one.
    pub(super) async fn kill_all(&mut self) -> anyhow::Result<Injection> {
        let count = self.world.node_count();
        for node in 0..count {
            self.world.note_kill("chaos", node, Fault::PowerLoss.name(), None, None);
        }
        self.cluster.kill_all();
        let first = self.rng.random_range(0..count);
        for node in (0..count).map(|n| (first + n) % count) {
            self.sleep_random(DOWN_MS).await;
            self.start(node)?;
        }
        Ok(Injection::Hit(count as u64))
    }

    /// Freezes a node for a while. Usually picks a leader, which must then not serve reads from its expired lease.
    async fn freeze(&mut self) -> anyhow::Result<Injection> {
        let (_, leader) = self.random_leader().await?;
        let node = if self.rng.random_bool(0.8) { leader } else { self.other_than(leader) };
        let process = &self.cluster.nodes[node];
        let name = process.name.clone();
        let pid = process.pid().context("the node is not running")?;
        let thaw = ExitHook::spawn(Command::new("sh").args(["-c", "read -r _; kill -CONT \"$0\"", &pid.to_string()]));
        let thaw = thaw.context("start the shell that resumes the frozen node")?;
        self.world.recorder.note("chaos", Note::Freeze { node: name.clone() });
        self.cluster.nodes[node].freeze();
        self.sleep_random(FROZEN_MS).await;
        drop(thaw);
        self.world.recorder.note("chaos", Note::Thaw { node: name });
        Ok(Injection::Hit(0))
    }

    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        self.world.await_all_up(self.cluster, HEAL_TIMEOUT).await
    }

    async fn sleep_random(&mut self, between_ms: std::ops::Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.rng.random_range(between_ms))).await;
    }
}
