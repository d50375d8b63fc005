//! Takes a region out, measures how long clients in the other regions wait, and restores it.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use kindred_check::Note;
use kindred_cli::cluster::{Cluster, REGIONS};
use kindred_cli::points::Doors;
use serde::Serialize;
use tokio::time::{Instant, sleep, timeout};

use super::life::{Life, What};
use super::sea::Sea;
use crate::chaos::strike::HEALS_WITHIN;
use crate::chaos::world::World;

/// How long clients in the other regions have to make progress again.
const GOES_ON_WITHIN: Duration = Duration::from_secs(60);
/// How long the outage lasts after the other clients have recovered, and how long measuring continues after the region
/// is restored. Neither period may disrupt them again.
const CALM: Duration = Duration::from_secs(2);
const PAUSE: Duration = Duration::from_millis(50);
/// The fault's name in the history, as in the simulator.
const PARTITION: &str = "partition";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum How {
    /// SIGKILL to the region's node.
    Killed,
    /// Packets are dropped in both directions.
    CutOff,
    /// Inbound packets are dropped.
    Deaf,
    /// Outbound packets are dropped.
    Mute,
}

impl How {
    /// The length is coprime to the number of regions, so that cycling through both covers every combination.
    const ALL: [Self; 4] = [Self::Killed, Self::CutOff, Self::Deaf, Self::Mute];

    pub(super) fn words(self) -> &'static str {
        match self {
            Self::Killed => "killed",
            Self::CutOff => "cut off",
            Self::Deaf => "cut off inbound",
            Self::Mute => "cut off outbound",
        }
    }

    /// Whether an outage of `region` drops packets on this path.
    fn loses(self, region: usize, from: usize, to: usize) -> bool {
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
pub(super) struct Lost {
    pub(super) region: &'static str,
    pub(super) how: How,
    /// The longest wait for a link, from the start of the outage until shortly after its end.
    pub(super) link_gap_ms: u64,
    /// The same for an unlink by the primary.
    pub(super) unlink_gap_ms: u64,
}

pub(super) struct Taker<'a> {
    pub(super) world: &'a World,
    pub(super) life: &'a Life<'a>,
    pub(super) cluster: &'a mut Cluster,
    pub(super) doors: &'a Doors,
    pub(super) sea: &'a Sea,
}

impl Taker<'_> {
    /// Runs the outage with this sequence number.
    pub(super) async fn lose(&mut self, number: usize) -> anyhow::Result<Lost> {
        let (region, how) = (number % REGIONS.len(), How::ALL[number % How::ALL.len()]);
        let name = REGIONS[region];
        self.at_home().await?;
        self.life.forget();
        let lost = Instant::now();
        self.take(region, how);
        let goes_on = async {
            while !self.life.goes_on(region, lost) {
                sleep(PAUSE).await;
            }
        };
        let within = GOES_ON_WITHIN.as_secs();
        let went_on = timeout(GOES_ON_WITHIN, goes_on).await;
        went_on.with_context(|| format!("{name} was {} and clients in other regions did not recover within {within} s", how.words()))?;
        sleep(CALM).await;
        self.give_back(region, how).await?;
        sleep(CALM).await;
        let longest_ms = |what| u64::try_from(self.life.longest(what, region, lost).as_millis()).unwrap_or(u64::MAX);
        let (link_gap_ms, unlink_gap_ms) = (longest_ms(What::Link), longest_ms(What::Unlink));
        Ok(Lost { region: name, how, link_gap_ms, unlink_gap_ms })
    }

    /// Waits until each shard is led from its home region, so that the outage forces an election.
    async fn at_home(&self) -> anyhow::Result<()> {
        let deadline = Instant::now() + HEALS_WITHIN;
        for (shard, home) in self.world.map.shards() {
            while let Some(home) = home.map(|home| usize::from(home.0))
                && self.doors.leader(shard, HEALS_WITHIN).await? != home
            {
                ensure!(Instant::now() < deadline, "timed out waiting for shard {shard} to be led from its home region");
                sleep(PAUSE).await;
            }
        }
        Ok(())
    }

    fn take(&mut self, region: usize, how: How) {
        let node = self.cluster.nodes[region].name.clone();
        let note = match how {
            How::Killed => Note::Kill { node, shard: None, point: "region".into(), log_index: None },
            _ => Note::Fault {
                fault: PARTITION.into(),
                node: Some(node),
                peer: None,
                detail: Some(how.words().to_owned()),
            },
        };
        self.world.recorder.note("chaos", note);
        // Clients avoid the region in every kind of outage.
        self.world.set_up(region, false);
        if how == How::Killed {
            self.life.set_lives(region, false);
            self.cluster.nodes[region].kill();
        }
        self.sea.cut(|from, to| how.loses(region, from, to));
    }

    async fn give_back(&mut self, region: usize, how: How) -> anyhow::Result<()> {
        self.sea.cut(|_, _| false);
        let node = self.cluster.nodes[region].name.clone();
        if how == How::Killed {
            self.cluster.nodes[region].spawn()?;
            self.world.recorder.note("chaos", Note::Restart { node });
        } else {
            self.world.recorder.note("chaos", Note::Healed { fault: PARTITION.into(), node: Some(node), peer: None });
        }
        self.cluster.ready(HEALS_WITHIN).await?;
        self.life.set_lives(region, true);
        self.world.set_up(region, true);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn every_region_is_lost_in_every_way() {
        let pairs = (0..12).map(|number| (number % REGIONS.len(), number % How::ALL.len()));
        assert_eq!(pairs.collect::<BTreeSet<_>>().len(), REGIONS.len() * How::ALL.len());
    }

    #[test]
    fn a_deaf_region_is_heard_and_a_mute_one_hears() {
        let ways = |how: How| [(1, 0), (0, 1), (0, 2)].map(|(from, to)| how.loses(1, from, to));
        assert_eq!(ways(How::Deaf), [false, true, false]);
        assert_eq!(ways(How::Mute), [true, false, false]);
        assert_eq!(ways(How::CutOff), [true, true, false]);
        assert_eq!(ways(How::Killed), [false, false, false]);
    }
}
