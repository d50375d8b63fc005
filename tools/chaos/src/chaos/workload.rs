//! The client workload of a chaos run: links, replacements, unlinks, reads, validations and watches. Accounts are
//! replaced regularly, so that registrations also happen during faults.

use std::time::Duration;

use kindred_check::Level;
use kindred_recorder::Watcher;
use kindred_recorder::driver::{Actor, Route, TestAccount};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::edge;
use super::world::{World, link_via};

/// An account is replaced after this many companions.
const COMPANIONS_PER_ACCOUNT: u64 = 30;
/// The default companion limit of an account.
const COMPANIONS_MAX: usize = 4;
/// The delay between two operations of a primary.
const THINK_TIME_MS: std::ops::Range<u64> = 100..450;
const VALIDATE_INTERVAL_MS: std::ops::Range<u64> = 40..120;
/// Most validations pick from this many of the newest sessions, which change most often.
pub(super) const RECENT_SESSIONS: usize = 80;

pub(super) async fn run(world: &World, accounts: usize, seed: u64) {
    let gateways = futures::future::join_all((0..world.node_count()).map(|node| run_gateway(world, node, seed)));
    tokio::join!(run_without_validations(world, accounts, seed), gateways);
}

pub(super) async fn run_without_validations(world: &World, accounts: usize, seed: u64) {
    let account_tasks = futures::future::join_all((0..accounts).map(|slot| run_accounts(world, slot, seed)));
    tokio::join!(account_tasks, edge::check_tokens(world, seed));
}

/// Registers an account and runs random operations on it, then repeats with a new one until the run is over.
async fn run_accounts(world: &World, slot: usize, seed: u64) {
    let home = slot % world.regions.len();
    let number = slot / world.regions.len() + 1;
    let mut rng = StdRng::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(slot as u64));
    for generation in 1_u64.. {
        if world.is_over() {
            return;
        }
        let name = format!("{}{}.{number}.{generation}", world.account_prefix, world.regions[home]);
        let Some(account) = world.register(&name, home).await else { continue };
        let one = StdRng::from_rng(&mut rng);
        let other = StdRng::from_rng(&mut rng);
        // Two concurrent tasks on the same primary, like a user and a background job.
        let primaries = async {
            tokio::join!(run_primary(world, &account, "phone", one), run_primary(world, &account, "phone b", other))
        };
        tokio::select! {
            biased;
            _ = primaries => {}
            () = watch(world, &account) => {}
        }
    }
}

async fn run_primary(world: &World, account: &TestAccount, role: &str, mut rng: StdRng) {
    let actor = account.actor(role);
    while !world.is_over() && account.companions_created() < COMPANIONS_PER_ACCOUNT {
        random_operation(world, account, &actor, &mut rng).await;
        tokio::time::sleep(Duration::from_millis(rng.random_range(THINK_TIME_MS))).await;
    }
}

async fn random_operation(world: &World, account: &TestAccount, actor: &Actor, rng: &mut StdRng) {
    let nodes = world.node_count();
    let first = rng.random_range(0..nodes);
    let at = rng.random_range(0..nodes);
    let opened_at = if rng.random_bool(0.5) { account.home } else { at };
    let route = Route::write(first);
    let companions = account.companions();
    let is_full = companions.len() >= COMPANIONS_MAX;
    let (Some(one), Some(other)) = (companions.choose(rng), companions.choose(rng)) else {
        account.link(actor, &link_via(opened_at, first, None)).await;
        return;
    };
    match rng.random_range(0..100) {
        0..40 if !is_full => drop(account.link(actor, &link_via(opened_at, first, None)).await),
        0..40 => _ = account.unlink(actor, &account.primary(), one.session, route).await,
        40..55 => drop(account.link(actor, &link_via(opened_at, first, Some(one.session))).await),
        55..70 => _ = account.unlink(actor, &account.primary(), one.session, route).await,
        // The companion signs itself out.
        70..78 => _ = account.unlink(actor, one, one.session, route).await,
        // A quarantined companion may not unlink a sibling.
        78..81 => _ = account.unlink(actor, one, other.session, route).await,
        81..84 => account.unlink_others(actor, route).await,
        84..87 => account.drop_ticket(actor, at, rng.random_bool(0.5)).await,
        87..94 => match account.ended().choose(rng) {
            Some(ended) => account.why_signed_out(actor, *ended, first).await,
            None => _ = account.list(actor, first).await,
        },
        94..97 => world.renew(account, actor, one, first).await,
        _ => _ = account.list(actor, first).await,
    }
}

/// Validates sessions at one node, without retries.
async fn run_gateway(world: &World, node: usize, seed: u64) {
    let mut rng = StdRng::seed_from_u64(!seed.wrapping_mul(1_000).wrapping_add(node as u64));
    let actor = format!("gateway {}", node + 1);
    while !world.is_over() {
        let back = match rng.random_bool(0.8) {
            true => rng.random_range(0..RECENT_SESSIONS),
            false => rng.random_range(0..world.session_count().max(1)),
        };
        if world.is_up(node)
            && let Some(known) = world.recent_session(back)
        {
            let level = if rng.random_bool(0.35) { Level::Local } else { Level::Linearizable };
            let _ = world.recording(node, &actor).validate((&known.account, known.session), level).await;
        }
        tokio::time::sleep(Duration::from_millis(rng.random_range(VALIDATE_INTERVAL_MS))).await;
    }
}

async fn watch(world: &World, account: &TestAccount) {
    let actor = format!("{}/watch", account.name);
    let mut version = 0;
    loop {
        let mut watch = Watcher::new(&world.recorder, &actor, &account.account, (&world.any_node, version));
        while let Ok(gap) = watch.next().await {
            world.gaps.borrow_mut().extend(gap);
        }
        version = watch.version();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
