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
const COMPANIONS_OF_A_HOUSEHOLD: u64 = 30;
/// The default companion limit of an account.
const COMPANIONS_AT_ONCE: usize = 4;
/// The delay between two operations of a primary.
const BREATH_MS: std::ops::Range<u64> = 100..450;
/// The interval between a gateway's validations.
const QUESTION_MS: std::ops::Range<u64> = 40..120;
/// Most validations pick from this many of the newest sessions, which change most often.
const LATEST: usize = 80;

/// Runs all clients, with `accounts` active accounts, until the fault phase ends.
pub(super) async fn run(world: &World, accounts: usize, seed: u64) {
    let households = futures::future::join_all((0..accounts).map(|slot| line(world, slot, seed)));
    let gateways = futures::future::join_all((0..world.node_count()).map(|node| gateway(world, node, seed)));
    tokio::join!(households, gateways, edge::judge(world, seed));
}

/// Runs one account after another.
async fn line(world: &World, slot: usize, seed: u64) {
    let home = slot % world.node_count();
    let mut chance = StdRng::seed_from_u64(seed.wrapping_mul(1_000).wrapping_add(slot as u64));
    for generation in 1_u64.. {
        if world.is_over() {
            return;
        }
        let name = format!("{}.{}.{generation}", world.map.regions[home].name, slot / world.node_count() + 1);
        let Some(household) = world.register(&name, home).await else { continue };
        let (one, other) = (StdRng::from_rng(&mut chance), StdRng::from_rng(&mut chance));
        // Two concurrent tasks on the same primary, like a user and a background job.
        let phones =
            async { tokio::join!(phone(world, &household, "phone", one), phone(world, &household, "phone b", other)) };
        tokio::select! {
            biased;
            _ = phones => {}
            () = watch(world, &household) => {}
        }
    }
}

async fn phone(world: &World, household: &TestAccount, part: &str, mut chance: StdRng) {
    let who = household.actor(part);
    while !world.is_over() && household.companions_created() < COMPANIONS_OF_A_HOUSEHOLD {
        act(world, household, &who, &mut chance).await;
        tokio::time::sleep(Duration::from_millis(chance.random_range(BREATH_MS))).await;
    }
}

/// Runs one random operation.
async fn act(world: &World, household: &TestAccount, who: &Actor, chance: &mut StdRng) {
    let nodes = world.node_count();
    let (first, at) = (chance.random_range(0..nodes), chance.random_range(0..nodes));
    let opened_at = if chance.random_bool(0.5) { household.home } else { at };
    let route = Route::write(first);
    let companions = household.companions();
    let is_full = companions.len() >= COMPANIONS_AT_ONCE;
    let (Some(one), Some(other)) = (companions.choose(chance), companions.choose(chance)) else {
        household.link(who, &link_via(opened_at, first, None)).await;
        return;
    };
    match chance.random_range(0..100) {
        0..40 if !is_full => drop(household.link(who, &link_via(opened_at, first, None)).await),
        0..40 => _ = household.unlink(who, &household.primary(), one.session, route).await,
        40..55 => drop(household.link(who, &link_via(opened_at, first, Some(one.session))).await),
        55..70 => _ = household.unlink(who, &household.primary(), one.session, route).await,
        // The companion signs itself out.
        70..78 => _ = household.unlink(who, one, one.session, route).await,
        // A quarantined companion may not unlink a sibling.
        78..81 => _ = household.unlink(who, one, other.session, route).await,
        81..84 => household.unlink_others(who, route).await,
        84..87 => household.drop_ticket(who, at, chance.random_bool(0.5)).await,
        87..94 => match household.ended().choose(chance) {
            Some(ended) => household.why(who, *ended, first).await,
            None => _ = household.list(who, first).await,
        },
        94..97 => world.renew(household, who, one, first).await,
        _ => _ = household.list(who, first).await,
    }
}

/// Validates sessions at one node, without retries.
async fn gateway(world: &World, node: usize, seed: u64) {
    let mut chance = StdRng::seed_from_u64(!seed.wrapping_mul(1_000).wrapping_add(node as u64));
    let who = format!("gateway {}", node + 1);
    while !world.is_over() {
        let back = match chance.random_bool(0.8) {
            true => chance.random_range(0..LATEST),
            false => chance.random_range(0..world.session_count().max(1)),
        };
        if world.is_up(node)
            && let Some(known) = world.recent_session(back)
        {
            let level = if chance.random_bool(0.35) { Level::Local } else { Level::Linearizable };
            let _ = world.ask(node, &who).validate((&known.account, known.session), level).await;
        }
        tokio::time::sleep(Duration::from_millis(chance.random_range(QUESTION_MS))).await;
    }
}

/// Watches the account and records the events.
async fn watch(world: &World, household: &TestAccount) {
    let who = format!("{}/watch", household.name);
    let mut version = 0;
    loop {
        let mut watch = Watcher::new(&world.recorder, &who, &household.account, (&world.any_node, version));
        while let Ok(gap) = watch.next().await {
            world.gaps.borrow_mut().extend(gap);
        }
        version = watch.version();
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
}
