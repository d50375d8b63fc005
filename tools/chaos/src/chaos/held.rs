//! Pauses a link at a failpoint and kills the node that reached it. The ticket is opened outside the account's home
//! region, so that Approve, Link and Settle are separate log entries.

use std::time::Duration;

use anyhow::Context as _;
use kindred_core::id::ShardId;
use kindred_recorder::Shown;
use kindred_recorder::driver::{LinkOptions, Route, TestAccount};
use rand::RngExt as _;

use super::plan::{Fault, Point};
use super::strike::{HEALS_WITHIN, Striker, Struck};
use super::world::link_via;

/// An account is replaced after this many companions.
const COMPANIONS_OF_A_HOUSEHOLD: u64 = 12;
const ARMED_WITHIN: Duration = Duration::from_secs(5);
/// A link that has not reached the failpoint after this time is assumed to have bypassed it.
const REACHED_WITHIN: Duration = Duration::from_secs(6);

impl Striker<'_, '_> {
    /// Starts a link and kills the node that reaches `point`.
    pub(super) async fn kill_at(&mut self, point: Point) -> anyhow::Result<Struck> {
        let home = self.chance.random_range(0..self.world.node_count());
        let opened_at = self.other_than(home);
        let Some(household) = self.household(home).await else { return Ok(Struck::Missed) };
        let told = self.kill_in(&household, point, opened_at).await;
        self.held.insert(home, household);
        told
    }

    /// Returns an account in this home region that has room for another companion.
    async fn household(&mut self, home: usize) -> Option<TestAccount> {
        let old =
            self.held.remove(&home).filter(|household| household.companions_created() < COMPANIONS_OF_A_HOUSEHOLD);
        let household = match old {
            Some(household) => household,
            None => {
                self.held_made += 1;
                let name = format!("{}.held.{}", self.world.map.regions[home].name, self.held_made);
                self.world.register(&name, home).await?
            }
        };
        let companions = household.companions();
        if let (Some(oldest), true) = (companions.first(), companions.len() >= 3) {
            household.unlink(&household.actor("phone"), &household.primary(), oldest.session, Route::write(home)).await;
        }
        Some(household)
    }

    async fn kill_in(&mut self, household: &TestAccount, point: Point, opened_at: usize) -> anyhow::Result<Struck> {
        let who = household.actor("phone");
        let Some(shown) = household.open(opened_at).await else { return Ok(Struck::Missed) };
        let shards = self.shards(household, &shown)?;
        let replaces = match self.chance.random_bool(0.3) {
            true => household.companions().first().map(|companion| companion.session),
            false => None,
        };
        let options = link_via(opened_at, opened_at, replaces);
        let Some(signed) = household.sign(&who, shown, &options).await else { return Ok(Struck::Missed) };
        let (victim, options) = self.stand(point, shards).await?;
        let armed = self.doors.hold(victim, point.name(), &household.account, ARMED_WITHIN).await;
        // The node may still be down or paused.
        let Ok(mut hold) = armed else { return Ok(Struck::Missed) };
        let linking = household.finish(&who, &signed, &options);
        let striking = async {
            let reached = tokio::time::timeout(REACHED_WITHIN, hold.reached()).await;
            let struck = match reached {
                Ok(Ok(log_index)) => {
                    let shard = if matches!(point, Point::Approved | Point::Settled) { shards.1 } else { shards.0 };
                    self.kill(victim, Fault::At(point), Some(shard), Some(log_index));
                    Struck::Hit(1)
                }
                Ok(Err(_)) | Err(_) => Struck::Missed,
            };
            drop(hold);
            if matches!(struck, Struck::Hit(_)) {
                self.revive(victim).await?;
            }
            anyhow::Ok(struck)
        };
        let (_, struck) = tokio::join!(linking, striking);
        struck
    }

    /// Returns the account's shard and the ticket's shard.
    fn shards(&self, household: &TestAccount, shown: &Shown) -> anyhow::Result<(ShardId, ShardId)> {
        let account =
            self.world.account_shard(household.home, &household.account).context("the account belongs to no shard")?;
        Ok((account, self.world.map.ticket(&shown.ticket).context("the ticket belongs to no shard")?))
    }

    /// Chooses the node to kill, and routes both devices so that this node reaches the failpoint.
    async fn stand(&mut self, point: Point, (account, _): (ShardId, ShardId)) -> anyhow::Result<(usize, LinkOptions)> {
        let anybody = self.chance.random_range(0..self.world.node_count());
        let leader = self.doors.leader(account, HEALS_WITHIN).await?;
        let victim = match point {
            // These failpoints are in the frontend that the primary or the companion is connected to.
            Point::Approved | Point::Committed | Point::Settled => anybody,
            Point::Proposed | Point::Answered => leader,
            // Every replica reaches these; the leader is the harder case.
            Point::Appended | Point::Synced | Point::Applied => match self.chance.random_bool(0.6) {
                true => leader,
                false => self.other_than(leader),
            },
        };
        let elsewhere = self.chance.random_range(0..self.world.node_count());
        let options = match point {
            Point::Settled => link_via(victim, elsewhere, None),
            Point::Approved | Point::Committed => link_via(elsewhere, victim, None),
            _ => link_via(anybody, elsewhere, None),
        };
        Ok((victim, options))
    }
}
