//! Chooses the regions of an account and its ticket, and the node to kill.

use std::time::Duration;

use anyhow::{Context as _, bail};
use kindred_core::id::ShardId;
use tokio::time::Instant;

use super::devices::Phone;
use super::failpoint_kill::{CONTROL_TIMEOUT, KillStep};
use super::steps::Demo;

/// How long leadership has to move to the home regions once their nodes are up.
const HOME_LEADER_TIMEOUT: Duration = Duration::from_secs(15);
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// The indexes of the account's home region and of the region in which the ticket is opened.
pub(super) struct Placement {
    pub(super) home: usize,
    pub(super) opened_in: usize,
}

/// The node to kill. Both devices connect to it.
pub(super) struct KillPlan {
    /// The shard whose leader is killed.
    pub(super) shard: ShardId,
    pub(super) victim: usize,
    /// A node that also pauses the phone's call at `link.committed`, so that the phone gets no reply.
    pub(super) phone_paused_at: Option<usize>,
    /// The leader of the ticket's shard, if it must be frozen to keep the ticket from being settled.
    pub(super) freeze: Option<usize>,
}

impl Demo<'_> {
    /// Chooses two regions whose shards have different leaders, so that only one side of the saga is killed. Each
    /// failpoint gets a different victim.
    pub(super) async fn choose_regions(&self, point: KillStep) -> anyhow::Result<Placement> {
        self.narrator.wait("each shard to be led from its home region");
        let deadline = Instant::now() + HOME_LEADER_TIMEOUT;
        let count = self.harness.map.regions.len();
        let first = point as usize % count;
        let second = (point as usize + 1) % count;
        let regions = match point {
            KillStep::Linked => Placement { home: first, opened_in: second },
            KillStep::Approved | KillStep::Settled => Placement { home: second, opened_in: first },
        };
        loop {
            let leaders = self.leaders().await?;
            if leaders.iter().enumerate().all(|(region, leader)| region == *leader) {
                return Ok(regions);
            }
            if Instant::now() >= deadline {
                // Any placement works as long as the two shards have different leaders.
                if leaders[regions.home] != leaders[regions.opened_in] {
                    return Ok(regions);
                }
                bail!(
                    "timed out after {} s waiting for leadership to move to the home regions",
                    HOME_LEADER_TIMEOUT.as_secs()
                );
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    async fn leaders(&self) -> anyhow::Result<Vec<usize>> {
        let mut leaders = Vec::new();
        for region in &self.harness.map.regions {
            let (shard, _) = *region.shards.first().context("a region has no shards")?;
            leaders.push(self.failpoints.leader(shard, CONTROL_TIMEOUT).await?);
        }
        Ok(leaders)
    }

    pub(super) async fn plan_kill(
        &self,
        point: KillStep,
        regions: &Placement,
        ticket_shard: ShardId,
        phone: &Phone,
    ) -> anyhow::Result<KillPlan> {
        let account_shard = self.harness.account_shard(regions.home, &phone.member.account);
        let account_shard = account_shard.context("the account belongs to no shard")?;
        let ticket_leader = self.failpoints.leader(ticket_shard, CONTROL_TIMEOUT).await?;
        let account_leader = self.failpoints.leader(account_shard, CONTROL_TIMEOUT).await?;
        let (shard, victim) = match point {
            KillStep::Linked => (account_shard, account_leader),
            KillStep::Approved | KillStep::Settled => (ticket_shard, ticket_leader),
        };
        let phone_paused_at = (point == KillStep::Settled).then_some(victim);
        let freeze = (victim != ticket_leader).then_some(ticket_leader);
        Ok(KillPlan { shard, victim, phone_paused_at, freeze })
    }
}
