//! Takes a region out, measures how long clients in the other regions wait, and restores it.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_check::Note;
use kindred_launcher::cluster::{Cluster, REGIONS};
use kindred_launcher::failpoints::FailpointClients;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::wan::Wan;
use super::workload::{WaitKind, Workload};
use crate::chaos::injector::HEAL_TIMEOUT;
use crate::chaos::world::World;
use crate::harness::millis;

/// How long clients in the other regions have to make progress again.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the outage lasts after the other clients have recovered, and how long measuring continues after the region
/// is restored. Neither period may disrupt them again.
const OBSERVATION_PERIOD: Duration = Duration::from_secs(2);
const POLL_INTERVAL: Duration = Duration::from_millis(50);
/// The fault's name in the history, as in the simulator.
const PARTITION: &str = "partition";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum OutageKind {
    Killed,
    CutOff,
    /// Inbound packets are dropped.
    Deaf,
    /// Outbound packets are dropped.
    Mute,
}

impl OutageKind {
    /// All kinds. Their number is coprime to that of the regions, so cycling through both covers every combination.
    const ALL: [Self; 4] = [Self::Killed, Self::CutOff, Self::Deaf, Self::Mute];

    pub(super) fn label(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::CutOff => "cut off",
            Self::Deaf => "cut off inbound",
            Self::Mute => "cut off outbound",
        }
    }

    /// The `detail` of the history's note. Programs may read it.
    fn detail(self) -> &'static str {
        match self {
            Self::Deaf => "deaf",
            Self::Mute => "mute",
            Self::Killed | Self::CutOff => self.label(),
        }
    }

    /// Whether an outage of `region` drops packets on this path.
    fn drops(self, region: usize, from: usize, to: usize) -> bool {
        match self {
            // A dead node sends and receives nothing anyway.
            Self::Killed => false,
            Self::CutOff => from == region || to == region,
            Self::Deaf => to == region,
            Self::Mute => from == region,
        }
    }
}

/// One outage and its effect on clients in the other regions.
#[derive(Clone, Copy, Debug, Serialize)]
pub(super) struct Outage {
    pub(super) region: &'static str,
    pub(super) how: OutageKind,
    /// The longest wait for a link, from the start of the outage until shortly after its end.
    pub(super) link_gap_ms: u64,
    /// The longest wait for an unlink, from the start of the outage until shortly after its end.
    pub(super) unlink_gap_ms: u64,
}

pub(super) struct OutageInjector<'a> {
    pub(super) world: &'a World,
    pub(super) workload: &'a Workload<'a>,
    pub(super) cluster: &'a mut Cluster,
    pub(super) failpoints: &'a FailpointClients,
    pub(super) wan: &'a Wan,
}

impl OutageInjector<'_> {
    pub(super) async fn run_outage(&mut self, number: usize) -> anyhow::Result<Outage> {
        let region = number % REGIONS.len();
        let how = OutageKind::ALL[number % OutageKind::ALL.len()];
        let name = REGIONS[region];
        self.await_home_leaders().await?;
        self.workload.clear_waits();
        let started = Instant::now();
        self.take_out(region, how);
        let recovery = async {
            while !self.workload.has_progressed(region, started) {
                sleep(POLL_INTERVAL).await;
            }
        };
        let timeout_secs = RECOVERY_TIMEOUT.as_secs();
        let recovered = timeout(RECOVERY_TIMEOUT, recovery).await;
        recovered.with_context(|| {
            format!("{name} was {} and clients in other regions did not recover within {timeout_secs} s", how.label())
        })?;
        sleep(OBSERVATION_PERIOD).await;
        self.restore(region, how).await?;
        sleep(OBSERVATION_PERIOD).await;
        let longest_ms = |kind| millis(self.workload.longest_wait(kind, region, started));
        let link_gap_ms = longest_ms(WaitKind::Link);
        let unlink_gap_ms = longest_ms(WaitKind::Unlink);
        Ok(Outage { region: name, how, link_gap_ms, unlink_gap_ms })
    }

    /// Waits until each shard is led from its home region, so that the outage forces an election.
    async fn await_home_leaders(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + HEAL_TIMEOUT;
        for (shard, home) in self.world.map.shards() {
            while let Some(home) = home.map(|home| usize::from(home.0))
                && self.failpoints.leader(shard, HEAL_TIMEOUT).await? != home
            {
                ensure!(Instant::now() < deadline, "timed out waiting for a home leader of shard {shard}");
                sleep(POLL_INTERVAL).await;
            }
        }
        Ok(())
    }

    fn take_out(&mut self, region: usize, how: OutageKind) {
        let node = self.cluster.nodes[region].name.clone();
        let detail = Some(how.detail().to_owned());
        let note = match how {
            OutageKind::Killed => Note::Kill { node, shard: None, point: "region".into(), log_index: None },
            _ => Note::Fault { fault: PARTITION.into(), node: Some(node), peer: None, detail },
        };
        self.world.recorder.note("chaos", note);
        // Clients avoid the region in every kind of outage.
        self.world.set_up(region, false);
        if how == OutageKind::Killed {
            self.workload.set_running(region, false);
            self.cluster.nodes[region].kill();
        }
        self.wan.cut(|from, to| how.drops(region, from, to));
    }

    async fn restore(&mut self, region: usize, how: OutageKind) -> anyhow::Result<()> {
        self.wan.cut(|_, _| false);
        let node = self.cluster.nodes[region].name.clone();
        if how == OutageKind::Killed {
            self.world.respawn("chaos", self.cluster, region)?;
        } else {
            self.world.recorder.note("chaos", Note::Healed { fault: PARTITION.into(), node: Some(node), peer: None });
        }
        self.cluster.wait_ready(HEAL_TIMEOUT).await?;
        self.workload.set_running(region, true);
        self.world.set_up(region, true);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_region_gets_every_kind_of_outage() {
        let pairs = (0..12).map(|number| (number % REGIONS.len(), number % OutageKind::ALL.len()));
        assert_eq!(pairs.collect::<BTreeSet<_>>().len(), REGIONS.len() * OutageKind::ALL.len());
    }

    #[test]
    fn outage_kinds_drop_the_right_directions() {
        let dropped = |how: OutageKind| [(1, 0), (0, 1), (0, 2)].map(|(from, to)| how.drops(1, from, to));
        assert_eq!(dropped(OutageKind::Deaf), [false, true, false]);
        assert_eq!(dropped(OutageKind::Mute), [true, false, false]);
        assert_eq!(dropped(OutageKind::CutOff), [true, true, false]);
        assert_eq!(dropped(OutageKind::Killed), [false, false, false]);
    }
}
