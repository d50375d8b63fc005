//! Chooses the regions of an account and its ticket, the node to kill, and the nodes that the devices connect to.

use std::time::Duration;

use anyhow::{Context as _, bail};
use kindred_core::id::{RegionIndex, ShardId};
use tokio::time::Instant;

use super::kills::{Point, SOON};
use super::people::Phone;
use super::steps::Stage;

/// How long leadership has to move to the home regions once their nodes are up.
const AT_HOME_WITHIN: Duration = Duration::from_secs(15);
const PAUSE: Duration = Duration::from_millis(50);

/// The indexes of the account's home region and of the region in which the ticket is opened.
pub(super) struct Place {
    pub(super) home: usize,
    pub(super) opened_in: usize,
}

/// The node to kill and the node that the phone uses. The companion watches its ticket through the victim.
pub(super) struct Stand {
    /// The shard whose leader is killed.
    pub(super) shard: ShardId,
    pub(super) victim: usize,
    pub(super) phone_at: usize,
    /// A node that also pauses the phone's call at `link.committed`, so that the phone gets no reply.
    pub(super) phone_held_at: Option<usize>,
    /// The leader of the ticket's shard, if it must be frozen to keep the ticket from being settled.
    pub(super) freeze: Option<usize>,
}

impl Stage<'_> {
    /// Chooses two regions whose shards have different leaders, so that only one side of the saga is killed. Each
    /// failpoint gets a different victim.
    pub(super) async fn place(&self, point: Point) -> anyhow::Result<Place> {
        self.tour.wait("each shard to be led from its home region");
        let deadline = Instant::now() + AT_HOME_WITHIN;
        let count = self.lab.map.regions.len();
        let (first, second) = (point as usize % count, (point as usize + 1) % count);
        let place = match point {
            Point::Linked => Place { home: first, opened_in: second },
            Point::Approved | Point::Settled => Place { home: second, opened_in: first },
        };
        loop {
            let leaders = self.leaders().await?;
            if leaders.iter().enumerate().all(|(region, leader)| region == *leader) {
                return Ok(place);
            }
            if Instant::now() >= deadline {
                // Any placement works as long as the two shards have different leaders.
                if leaders[place.home] != leaders[place.opened_in] {
                    return Ok(place);
                }
                bail!("timed out after {} s waiting for leadership to move to the home regions", AT_HOME_WITHIN.as_secs());
            }
            tokio::time::sleep(PAUSE).await;
        }
    }

    /// The leader of each region's shard.
    async fn leaders(&self) -> anyhow::Result<Vec<usize>> {
        let mut leaders = Vec::new();
        for region in &self.lab.map.regions {
            let (shard, _) = *region.shards.first().context("a region has no shards")?;
            leaders.push(self.doors.leader(shard, SOON).await?);
        }
        Ok(leaders)
    }

    /// Plans the kill from the current leaders.
    pub(super) async fn stand(
        &self,
        point: Point,
        place: &Place,
        ticket_shard: ShardId,
        phone: &Phone,
    ) -> anyhow::Result<Stand> {
        let home = RegionIndex(u16::try_from(place.home)?);
        let account_shard = self.lab.map.account(home, &phone.member.account);
        let account_shard = account_shard.context("the account belongs to no shard")?;
        let ticket_leader = self.doors.leader(ticket_shard, SOON).await?;
        let account_leader = self.doors.leader(account_shard, SOON).await?;
        Ok(match point {
            Point::Approved => Stand {
                shard: ticket_shard,
                victim: ticket_leader,
                phone_at: ticket_leader,
                phone_held_at: None,
                freeze: None,
            },
            Point::Linked => Stand {
                shard: account_shard,
                victim: account_leader,
                phone_at: account_leader,
                phone_held_at: None,
                freeze: Some(ticket_leader).filter(|leader| *leader != account_leader),
            },
            Point::Settled => Stand {
                shard: ticket_shard,
                victim: ticket_leader,
                phone_at: ticket_leader,
                phone_held_at: Some(ticket_leader),
                freeze: None,
            },
        })
    }
}
