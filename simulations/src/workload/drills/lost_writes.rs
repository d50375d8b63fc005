//! After all other checks, recovers the cluster from a node that has missed the latest writes. A gateway must replay
//! the lost sign-outs, and a device whose link or key was lost must not be signed out (I24).
//!
//! The history's checkers allow no lost sign-out, so the calls are not recorded. The model judges their commands.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use kindred_check::Recorder;
use kindred_client::gateway::Verdict as EdgeVerdict;
use kindred_client::{Operator, request_id};
use kindred_core::id::AccountId;
use kindred_recorder::driver::{Actor, Driver, Route, TestAccount};
use rand::RngExt as _;
use rand::seq::{IndexedRandom as _, IteratorRandom as _};
use tokio::time::sleep;

use super::DrillResult;
use super::victim::{Companion, Victim, eventually};
use crate::faults::Injection;
use crate::workload::clients::Clients;
use crate::workload::run_state::WorldCommand;
use crate::workload::spec::WorkloadSpec;

/// Counts the drills. One whose recovery would read a corrupt disk is excused.
pub const REPAIRED: &str = "lost_writes_repaired";

const RNG_STREAM: u64 = 1_870;
const ACCOUNTS: usize = 4;
/// Long enough for every replica to catch up.
const CATCH_UP: Duration = Duration::from_secs(2);

/// The companions of an account, by what happened to them while the survivor was cut off.
struct Writes {
    new_key: Companion,
    unlinked: Companion,
    linked: Companion,
    linked_and_unlinked: Companion,
    /// An operator signs it out after the recovery.
    stolen: Companion,
    has_moved: bool,
}

pub(super) async fn run(clients: &Clients, spec: &WorkloadSpec) -> DrillResult {
    let mut rng = spec.rng(RNG_STREAM);
    let members = clients.run_state.members();
    let [survivor, node] = members.sample(&mut rng, 2).copied().collect::<Vec<_>>()[..] else { return Ok(()) };
    let driver = clients.with_recorder(Arc::new(Recorder::in_memory(|| 0)));
    let prepare = async |index: usize| {
        let account = TestAccount::register(&driver, &format!("victim{index}"), index / 2).await?;
        let victim = Victim { clients, driver: &driver, account, node };
        let companions = [victim.link().await?, victim.link().await?];
        Some((victim, companions))
    };
    let victims: Vec<_> = join_all((0..ACCOUNTS).map(prepare)).await.into_iter().flatten().collect();
    sleep(CATCH_UP).await;

    let cut_off = Injection::Partition { nodes: vec![survivor], clients: true, for_ms: 0 };
    clients.run_state.send_command(WorldCommand::Inject(cut_off)).await;
    // In a larger cluster, the recovery would take some shards from nodes that know of the change.
    if members.len() == 3 && rng.random_bool(0.5) {
        reshard(&driver, node, rng.random_bool(0.5)).await;
    }
    let moving = (0..2 * ACCOUNTS).choose(&mut rng);
    let writes = victims.iter().enumerate().map(|(at, (victim, known))| victim.write(known, Some(at) == moving));
    let writes = join_all(writes).await;

    let has_recovered = clients.run_state.send_command(WorldCommand::Recover(survivor)).await;
    if !clients.run_state.judges(REPAIRED, !has_recovered) {
        clients.run_state.send_command(WorldCommand::Heal).await;
        return Ok(());
    }
    let checks = victims.iter().zip(&writes).filter_map(|((victim, _), writes)| Some(victim.check(writes.as_ref()?)));
    join_all(checks).await.into_iter().collect::<DrillResult>()?;
    revoke_unknown_id(&driver, node).await;
    Ok(())
}

/// A backend repeats a revocation, for an id whose registration may have been lost.
async fn revoke_unknown_id(driver: &Driver, node: usize) -> Option<()> {
    let account = &AccountId::new(b"victim.unknown")?;
    let request = request_id(&driver.env);
    let actor = Actor::new("operator");
    let revoke = driver.retry(&actor, Route::write(node), async |caller| {
        Operator { client: caller.client, account, request }.revoke_access(true).await
    });
    revoke.await.ok().map(drop)
}

/// Merges two shards of the first region, or splits one. The cluster may refuse.
async fn reshard(driver: &Driver, node: usize, prefers_merge: bool) -> Option<()> {
    let actor = Actor::new("operator");
    let route = Route::read(node);
    let topology = async || driver.retry(&actor, route, async |caller| caller.client.topology().await).await.ok();
    let before = topology().await?;
    let mut shards = before.shards.iter().filter(|it| it.region == driver.regions[0] && it.slots > 0);
    let (from, into) = match (shards.next()?.shard, shards.next().filter(|_| prefers_merge)) {
        (first, Some(second)) => (second.shard, Some(first)),
        (first, None) => (first, None),
    };
    let start =
        driver.retry(&actor, route, async |caller| caller.client.move_slots(from, into, before.map_epoch).await);
    start.await.ok()?;
    eventually(async || topology().await.is_some_and(|now| now.transfer.is_none())).await.then_some(())
}

impl Victim<'_> {
    /// Returns `None` if a write has no reply, which leaves open what the cluster must repair.
    async fn write(&self, [old_key, unlinked]: &[Companion; 2], moves: bool) -> Option<Writes> {
        let actor = self.account.actor("phone");
        let route = Route::write(self.node);
        let env = &self.driver.env;
        if moves {
            let id = &self.account.account;
            let request = request_id(env);
            let to = &self.driver.regions[(self.account.home + 1) % self.driver.regions.len()];
            self.driver.retry(&actor, route, async |caller| caller.move_home(id, to, request).await).await.ok();
        }
        let linked = self.link().await?;
        let linked_and_unlinked = self.link().await?;
        let new_key = self.rotate_key(old_key).await?;
        for ended in [&linked_and_unlinked, unlinked] {
            let reply = self.account.unlink(&actor, &self.account.primary(), ended.device.session, route).await?;
            let edge = self.clients.gateway.get().filter(|_| reply.suspension.is_none())?;
            let is_revoked = async || matches!(edge.gateway.check(&ended.token), EdgeVerdict::SignedOut(_));
            eventually(is_revoked).await.then_some(())?;
        }
        let stolen = self.link().await?;
        Some(Writes { new_key, unlinked: unlinked.clone(), linked, linked_and_unlinked, stolen, has_moved: moves })
    }

    async fn check(&self, writes: &Writes) -> DrillResult {
        let require = |holds: bool, problem: &str| match holds {
            true => Ok(()),
            false => Err(format!("after a disaster recovery, {problem} in account {}", self.account.account)),
        };
        // If only the old region's shard has kept the move, the account is nowhere, and the recovery must say so.
        if writes.has_moved && self.clients.run_state.missing_accounts.lock().contains(&self.account.account) {
            require(!self.is_signed_out(&writes.linked).await, "a device of a lost account is signed out")?;
            return require(!self.renews(&writes.unlinked).await, "an unlinked device renews its token");
        }
        let is_replayed = eventually(async || self.is_signed_out(&writes.unlinked).await).await;
        require(is_replayed, "the gateway has not replayed a lost sign-out")?;
        require(!self.is_signed_out(&writes.linked).await, "a device whose link was lost is signed out")?;

        require(!self.renews(&writes.unlinked).await, "an unlinked device renews its token")?;
        require(!self.renews(&writes.linked_and_unlinked).await, "a lost and unlinked device renews its token")?;

        self.sign_out_as_operator(&writes.stolen).await;
        require(!self.renews(&writes.stolen).await, "a lost session renews its token after its sign-out")?;

        require(!self.is_signed_out(&writes.new_key).await, "a device whose key rotation was lost is signed out")?;
        // In a larger cluster, the recovery may take the shard from a node that has the link.
        let is_known = self.is_valid(&writes.linked).await;
        require(self.renews(&writes.linked).await == is_known, "a renewal disagrees with the session's verdict")
    }

    async fn sign_out_as_operator(&self, Companion { device, .. }: &Companion) {
        let request = request_id(&self.driver.env);
        let actor = Actor::new("operator");
        let unlink = self.driver.retry(&actor, Route::write(self.node), async |caller| {
            Operator { client: caller.client, account: &device.account, request }.unlink(&device.session, true).await
        });
        unlink.await.ok();
    }
}
