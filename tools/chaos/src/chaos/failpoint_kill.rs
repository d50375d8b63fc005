//! Pauses a link at a failpoint and kills the node that reached it. The ticket is opened outside the account's home
//! region, so that Approve, Link and Settle are separate log entries.

use std::time::Duration;

use anyhow::Context as _;
use kindred_core::id::ShardId;
use kindred_recorder::DisplayedTicket;
use kindred_recorder::driver::{LinkOptions, Route, TestAccount};
use rand::RngExt as _;

use super::injector::{HEAL_TIMEOUT, Injection, Injector};
use super::plan::Fault;
use super::world::link_via;
use crate::failpoint::Failpoint;

const COMPANIONS_PER_ACCOUNT: u64 = 12;
const ARM_TIMEOUT: Duration = Duration::from_secs(5);
/// How long to wait for a link to reach the failpoint before assuming that it bypassed it.
const REACH_TIMEOUT: Duration = Duration::from_secs(6);

impl Injector<'_, '_> {
    pub(super) async fn kill_at(&mut self, point: Failpoint) -> anyhow::Result<Injection> {
        let home = self.rng.random_range(0..self.world.node_count());
        let opened_at = self.other_than(home);
        let Some(account) = self.account_with_room(home).await else { return Ok(Injection::Missed) };
        let injection = self.kill_during_link(&account, point, opened_at).await;
        self.accounts.insert(home, account);
        injection
    }

    async fn account_with_room(&mut self, home: usize) -> Option<TestAccount> {
        let old = self.accounts.remove(&home).filter(|account| account.companions_created() < COMPANIONS_PER_ACCOUNT);
        let account = match old {
            Some(account) => account,
            None => {
                self.accounts_created += 1;
                let name = format!("{}.held.{}", self.world.map.regions[home].name, self.accounts_created);
                self.world.register(&name, home).await?
            }
        };
        let companions = account.companions();
        if let (Some(oldest), true) = (companions.first(), companions.len() >= 3) {
            account.unlink(&account.actor("phone"), &account.primary(), oldest.session, Route::write(home)).await;
        }
        Some(account)
    }

    async fn kill_during_link(
        &mut self,
        account: &TestAccount,
        point: Failpoint,
        opened_at: usize,
    ) -> anyhow::Result<Injection> {
        let actor = account.actor("phone");
        let Some(displayed) = account.open(opened_at).await else { return Ok(Injection::Missed) };
        let shards = self.shards(account, &displayed)?;
        let replaces = match self.rng.random_bool(0.3) {
            true => account.companions().first().map(|companion| companion.session),
            false => None,
        };
        let options = link_via(opened_at, opened_at, replaces);
        let Some(signed) = account.sign(&actor, displayed, &options).await else { return Ok(Injection::Missed) };
        let (victim, options) = self.choose_victim(point, shards.0).await?;
        let armed = self.failpoints.arm(victim, point.name(), &account.account, ARM_TIMEOUT).await;
        // The node may still be down or paused.
        let Ok(mut failpoint) = armed else { return Ok(Injection::Missed) };
        let linking = account.finish(&actor, &signed, &options);
        let killing = async {
            let reached = tokio::time::timeout(REACH_TIMEOUT, failpoint.reached()).await;
            let injection = match reached {
                Ok(Ok(log_index)) => {
                    let shard =
                        if matches!(point, Failpoint::Approved | Failpoint::Settled) { shards.1 } else { shards.0 };
                    self.kill(victim, Fault::At(point), Some(shard), Some(log_index));
                    Injection::Hit(1)
                }
                Ok(Err(_)) | Err(_) => Injection::Missed,
            };
            drop(failpoint);
            if matches!(injection, Injection::Hit(_)) {
                self.restart(victim).await?;
            }
            anyhow::Ok(injection)
        };
        let (_, injection) = tokio::join!(linking, killing);
        injection
    }

    /// Returns the account's shard and the ticket's shard.
    fn shards(&self, account: &TestAccount, displayed: &DisplayedTicket) -> anyhow::Result<(ShardId, ShardId)> {
        let shard = self.world.account_shard(account.home, &account.account);
        let shard = shard.context("the account belongs to no shard")?;
        Ok((shard, self.world.map.ticket(&displayed.ticket).context("the ticket belongs to no shard")?))
    }

    /// Chooses the node to kill, and routes both devices so that this node reaches the failpoint.
    async fn choose_victim(
        &mut self,
        point: Failpoint,
        account_shard: ShardId,
    ) -> anyhow::Result<(usize, LinkOptions)> {
        let any_node = self.rng.random_range(0..self.world.node_count());
        let leader = self.failpoints.leader(account_shard, HEAL_TIMEOUT).await?;
        let victim = match point {
            // These failpoints are in the frontend that the primary or the companion is connected to.
            Failpoint::Approved | Failpoint::Committed | Failpoint::Settled => any_node,
            Failpoint::Proposed | Failpoint::Answered => leader,
            // Every replica reaches these; the leader is the harder case.
            Failpoint::Appended | Failpoint::Synced | Failpoint::Applied => match self.rng.random_bool(0.6) {
                true => leader,
                false => self.other_than(leader),
            },
        };
        let other_node = self.rng.random_range(0..self.world.node_count());
        let options = match point {
            Failpoint::Settled => link_via(victim, other_node, None),
            Failpoint::Approved | Failpoint::Committed => link_via(other_node, victim, None),
            _ => link_via(any_node, other_node, None),
        };
        Ok((victim, options))
    }
}
