//! Injects the planned faults and restarts the nodes after each one.

use std::collections::BTreeMap;
use std::process::{Child, Command, Stdio};
use std::time::Duration;

use anyhow::{Context as _, bail};
use kindred_check::Note;
use kindred_cli::cluster::Cluster;
use kindred_cli::points::Doors;
use kindred_core::id::ShardId;
use kindred_recorder::driver::TestAccount;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::Instant;

use super::plan::{Fault, Plan};
use super::screen::Screen;
use super::world::World;

/// How long the cluster has to recover from a fault.
pub(super) const HEALS_WITHIN: Duration = Duration::from_secs(90);
/// How long a killed node stays down. Occasionally it stays down much longer, so that it has to catch up.
const DOWN_MS: std::ops::Range<u64> = 0..250;
const LONG_DOWN_MS: std::ops::Range<u64> = 1_500..4_000;
const LONG_DOWN_ODDS: f64 = 0.06;
/// Longer than the leader's lease plus an election, which take at most 500 ms each.
const FROZEN_MS: std::ops::Range<u64> = 1_200..2_600;
const CALM_MS: std::ops::Range<u64> = 0..350;
/// The probability that the next fault does not wait for recovery. It may then kill a node that is still starting, or a
/// second node, which costs the quorum.
const NO_MERCY_ODDS: f64 = 0.15;
/// How long to wait for an in-flight write to interrupt.
const FLIGHT_WITHIN: Duration = Duration::from_secs(4);
/// The run fails after more than this many consecutive missed faults.
const MISSES_MAX: u64 = 25;

pub(super) struct Striker<'w, 'c> {
    pub(super) world: &'w World,
    pub(super) cluster: &'c mut Cluster,
    pub(super) doors: Doors,
    pub(super) chance: StdRng,
    /// The current account for failpoint kills in each home region.
    pub(super) held: BTreeMap<usize, TestAccount>,
    pub(super) held_made: u64,
}

/// Counts for one kind of fault.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Tally {
    pub(super) strikes: u64,
    pub(super) kills: u64,
    /// Attempts in which the condition for the fault did not arise.
    pub(super) missed: u64,
}

pub(super) enum Struck {
    /// The number of processes killed, which is 0 for a freeze.
    Hit(u64),
    /// The condition for the fault did not arise in time.
    Missed,
}

impl<'w, 'c> Striker<'w, 'c> {
    pub(super) fn new(world: &'w World, cluster: &'c mut Cluster, doors: Doors, seed: u64) -> Self {
        let chance = StdRng::seed_from_u64(seed ^ 0x5eed_0000);
        Self { world, cluster, doors, chance, held: BTreeMap::new(), held_made: 0 }
    }

    /// Injects faults until `kills` processes have been killed. `tallies` is up to date even after an error.
    pub(super) async fn run(
        &mut self,
        kills: u64,
        plan: &mut Plan,
        tallies: &mut BTreeMap<Fault, Tally>,
        screen: &Screen,
    ) -> anyhow::Result<()> {
        let (mut killed, mut missed) = (0, 0);
        loop {
            // On a busy machine a kind of fault may have been missed every time. Retry those at the end.
            let lacking = || Fault::all().find(|fault| tallies.get(fault).is_none_or(|tally| tally.strikes == 0));
            let Some(fault) = (if killed < kills { Some(plan.next()) } else { lacking() }) else { break };
            screen.next(fault);
            let struck = self.strike(fault).await.with_context(|| format!("inject fault {}", fault.name()))?;
            let tally = tallies.entry(fault).or_default();
            match struck {
                Struck::Hit(processes) => {
                    (tally.strikes, tally.kills) = (tally.strikes + 1, tally.kills + processes);
                    (killed, missed) = (killed + processes, 0);
                }
                Struck::Missed => {
                    (tally.missed, missed) = (tally.missed + 1, missed + 1);
                    if missed > MISSES_MAX {
                        bail!("more than {MISSES_MAX} consecutive faults could not be injected");
                    }
                }
            }
            // Clients skip nodes that are marked down. If all are, there is no traffic for the next fault to interrupt.
            let is_anybody_up = (0..self.world.node_count()).any(|node| self.world.is_up(node));
            if !is_anybody_up || !self.chance.random_bool(NO_MERCY_ODDS) {
                self.heal().await?;
                self.pause(CALM_MS).await;
            }
            screen.killed(killed, self.world);
        }
        self.heal().await
    }

    async fn strike(&mut self, fault: Fault) -> anyhow::Result<Struck> {
        match fault {
            Fault::Leader => {
                let (shard, leader) = self.some_leader().await?;
                self.kill_and_revive(leader, fault, Some(shard)).await
            }
            Fault::Follower => {
                let (shard, leader) = self.some_leader().await?;
                let node = self.other_than(leader);
                self.kill_and_revive(node, fault, Some(shard)).await
            }
            Fault::Frontend => match self.some_flight().await? {
                Some((node, shard)) => self.kill_and_revive(node, fault, Some(shard)).await,
                None => Ok(Struck::Missed),
            },
            Fault::All => self.kill_all().await,
            Fault::Freeze => self.freeze().await,
            Fault::At(point) => self.kill_at(point).await,
        }
    }

    /// Returns a random shard and its leader.
    async fn some_leader(&mut self) -> anyhow::Result<(ShardId, usize)> {
        let shards = self.world.map.shards();
        let (shard, _) = *shards.choose(&mut self.chance).context("the shard map is empty")?;
        Ok((shard, self.doors.leader(shard, HEALS_WITHIN).await?))
    }

    /// Returns a random node other than `node`.
    pub(super) fn other_than(&mut self, node: usize) -> usize {
        let count = self.world.node_count();
        (node + self.chance.random_range(1..count)) % count
    }

    /// Finds a node that is handling a write but leads none of the shards involved.
    async fn some_flight(&mut self) -> anyhow::Result<Option<(usize, ShardId)>> {
        let mut leaders = BTreeMap::new();
        for (shard, _) in self.world.map.shards() {
            leaders.insert(shard, self.doors.leader(shard, HEALS_WITHIN).await?);
        }
        let deadline = Instant::now() + FLIGHT_WITHIN;
        while Instant::now() < deadline {
            let mut flights = self.world.flights();
            flights.retain(|(node, shards)| shards.iter().all(|shard| leaders.get(shard) != Some(node)));
            if let Some((node, shards)) = flights.choose(&mut self.chance)
                && let Some(shard) = shards.first()
            {
                return Ok(Some((*node, *shard)));
            }
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        Ok(None)
    }

    async fn kill_and_revive(&mut self, node: usize, fault: Fault, shard: Option<ShardId>) -> anyhow::Result<Struck> {
        self.kill(node, fault, shard, None);
        self.revive(node).await?;
        Ok(Struck::Hit(1))
    }

    /// Records the kill in the history and sends SIGKILL.
    pub(super) fn kill(&mut self, node: usize, fault: Fault, shard: Option<ShardId>, log_index: Option<u64>) {
        self.note_kill(node, fault, shard, log_index);
        self.cluster.nodes[node].kill();
    }

    fn note_kill(&self, node: usize, fault: Fault, shard: Option<ShardId>, log_index: Option<u64>) {
        let name = self.cluster.nodes[node].name.clone();
        let (shard, point) = (shard.map(|shard| shard.0), fault.name().to_owned());
        self.world.recorder.note("chaos", Note::Kill { node: name, shard, point, log_index });
        self.world.set_up(node, false);
    }

    /// Restarts a node after a random delay. [`Self::heal`] waits until it is ready.
    pub(super) async fn revive(&mut self, node: usize) -> anyhow::Result<()> {
        let down = if self.chance.random_bool(LONG_DOWN_ODDS) { LONG_DOWN_MS } else { DOWN_MS };
        self.pause(down).await;
        self.start(node)
    }

    fn start(&mut self, node: usize) -> anyhow::Result<()> {
        self.cluster.nodes[node].spawn()?;
        self.world.recorder.note("chaos", Note::Restart { node: self.cluster.nodes[node].name.clone() });
        Ok(())
    }

    /// Simulates a power loss: kills all nodes, then restarts them in turn from a random one.
    pub(super) async fn kill_all(&mut self) -> anyhow::Result<Struck> {
        let count = self.world.node_count();
        for node in 0..count {
            self.note_kill(node, Fault::All, None, None);
        }
        self.cluster.kill_all();
        let first = self.chance.random_range(0..count);
        for node in (0..count).map(|n| (first + n) % count) {
            self.pause(DOWN_MS).await;
            self.start(node)?;
        }
        Ok(Struck::Hit(count as u64))
    }

    /// Usually freezes a leader, which must not serve reads from a lease that expired while it was stopped.
    async fn freeze(&mut self) -> anyhow::Result<Struck> {
        let (_, leader) = self.some_leader().await?;
        let node = if self.chance.random_bool(0.8) { leader } else { self.other_than(leader) };
        let process = &self.cluster.nodes[node];
        let (name, pid) = (process.name.clone(), process.pid().context("the node is not running")?);
        let thawer = Thawer::of(pid)?;
        self.world.recorder.note("chaos", Note::Freeze { node: name.clone() });
        self.cluster.nodes[node].freeze();
        self.pause(FROZEN_MS).await;
        drop(thawer);
        self.world.recorder.note("chaos", Note::Thaw { node: name });
        Ok(Struck::Hit(0))
    }

    /// Waits until every node is ready.
    pub(super) async fn heal(&mut self) -> anyhow::Result<()> {
        self.cluster.ready(HEALS_WITHIN).await?;
        for node in 0..self.world.node_count() {
            self.world.set_up(node, true);
        }
        Ok(())
    }

    async fn pause(&mut self, between_ms: std::ops::Range<u64>) {
        tokio::time::sleep(Duration::from_millis(self.chance.random_range(between_ms))).await;
    }
}

/// A child process that sends SIGCONT when its stdin closes: on drop, or when this process dies.
struct Thawer(Child);

impl Thawer {
    fn of(pid: u32) -> anyhow::Result<Self> {
        let mut command = Command::new("sh");
        command.args(["-c", "read -r _; kill -CONT \"$0\"", &pid.to_string()]);
        let child = command.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null()).spawn();
        Ok(Self(child.context("start the shell that resumes the frozen node")?))
    }
}

impl Drop for Thawer {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        let _ = self.0.wait();
    }
}
