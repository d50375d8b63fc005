//! The load of the fault phase: primaries that run random operations, and gateways that validate sessions.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::LocalBoxFuture;
use futures::stream::FuturesUnordered;
use kindred_check::Level;
use kindred_client::request_id;
use kindred_core::limits::COMPANION_LIMIT_DEFAULT;
use kindred_recorder::driver::{Actor, LinkOptions, Route};
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::design::Design;
use super::household::{Household, Pending};
use super::mix::Act;
use super::people::People;
use super::stage::Phase;
use super::{story, upheavals};

/// Gateways validate only this many of the latest sessions, which are the most likely to change.
const LATEST: usize = 40;

/// Runs the load, the script and the topology events until the fault phase ends.
pub async fn run(people: &Arc<People>, design: &Rc<Design>) {
    let households = people.households();
    let mut all: FuturesUnordered<LocalBoxFuture<'_, ()>> = FuturesUnordered::new();
    for (index, household) in households.iter().enumerate() {
        let mut chance = design.chance(1_000 + index as u64);
        let parts = if chance.random_bool(0.6) { 2 } else { 1 };
        for part in 0..parts {
            all.push(Box::pin(phone(household, design, part, StdRng::from_rng(&mut chance))));
        }
        all.push(Box::pin(errands(household, StdRng::from_rng(&mut chance))));
    }
    for node in 0..people.gateways {
        all.push(Box::pin(gateway(people, node, design)));
    }
    all.push(Box::pin(story::tell(people, design)));
    all.push(Box::pin(upheavals::bring_about(people, design)));
    while all.next().await.is_some() {}
}

/// Runs one operation after another as the primary. An account may have two such tasks.
async fn phone(household: &Household, design: &Design, part: u32, mut chance: StdRng) {
    let who = household.actor(&format!("phone {part}"));
    while household.people.stage.phase() == Phase::Storm {
        let breath = chance.random_range(design.breath_ms.clone());
        // The `hot_account` fault is temporary, so read the multiplier each time.
        let factor = household.heat().max(1);
        tokio::time::sleep(Duration::from_millis(breath / factor)).await;
        let first = chance.random_range(0..household.people.node_count());
        if household.resolve(&who, Route::write(first)).await
            && let Some(act) = design.mix.choose(&mut chance)
        {
            household.act(act, &who, design, &mut chance).await;
        }
    }
}

/// Injects the client faults that the plan assigns to this account.
async fn errands(household: &Household, mut chance: StdRng) {
    let stage = &household.people.stage;
    while stage.phase() == Phase::Storm {
        match stage.take_errand(household.index) {
            Some(errand) => household.bring_about(errand, &mut chance).await,
            None => tokio::time::sleep(Duration::from_millis(50)).await,
        }
    }
}

impl Household {
    async fn act(&self, act: Act, who: &Actor, design: &Design, chance: &mut StdRng) {
        let nodes = self.people.node_count();
        let (first, at) = (chance.random_range(0..nodes), chance.random_range(0..nodes));
        let hasty = chance.random_bool(design.haste).then(|| Duration::from_millis(chance.random_range(1..80)));
        let companion_at = if chance.random_bool(0.5) { self.home } else { at };
        let way = LinkOptions { abandon_after: hasty, ..LinkOptions::via(companion_at, first) };
        let route = Route { abandon_after: hasty, ..Route::write(first) };
        let companions = self.companions();
        let (one, other) = (companions.choose(chance), companions.choose(chance));
        match (act, one, other) {
            (Act::List, ..) => {
                self.list(who, first).await;
            }
            (Act::Deny | Act::Cancel, ..) => self.drop_ticket(who, at, act == Act::Deny).await,
            (Act::CancelLate, ..) => {
                let after = Duration::from_millis(chance.random_range(0..120));
                self.cancel_late(who, &LinkOptions { companion_at: at, ..way }, after).await;
            }
            (Act::ApproveLate, ..) => self.approve_late(who, &LinkOptions { companion_at: at, ..way }).await,
            (Act::LinkAgain, ..) => match self.past_tickets().choose(chance) {
                Some(before) => self.link_again(who, before, &way).await,
                None => drop(self.link(who, &way).await),
            },
            (Act::Lock, ..) => self.lock_for(who, chance.random_range(200..4_000), first).await,
            (Act::Renew, ..) => self.renew(who, one, first, chance).await,
            (Act::TurnKey, ..) => self.turn_key(who, &way, chance).await,
            (Act::MoveHome, ..) => self.move_home(who, &way, chance).await,
            (Act::ReplacePrimary, ..) => {
                let (device, keep) = (self.people.device(), chance.random_bool(0.7));
                let request = request_id(&self.people.env);
                self.change_phone(who, Pending::Replace { device, keep, request }, route).await;
            }
            (Act::UnlinkOthers, ..) => self.unlink_others(who, route).await,
            (Act::LinkByCode, ..) => {
                let wrong = if chance.random_bool(0.2) { 5 } else { chance.random_range(0..3) };
                drop(self.link_by_code(who, wrong, &way).await);
            }
            (Act::Link | Act::LinkByCompanion, _, Some(_)) if companions.len() >= self.room(chance) => {
                {
                    self.unlink(who, &self.primary(), companions[0].session, route).await;
                };
            }
            (Act::LinkByCompanion, Some(one), _) => {
                drop(self.link(who, &LinkOptions { by: Some(one.clone()), ..way }).await);
            }
            (Act::LinkReplacing, Some(one), _) => {
                drop(self.link(who, &LinkOptions { replaces: Some(one.session), ..way }).await);
            }
            (Act::Unlink, Some(one), _) => {
                self.unlink(who, &self.primary(), one.session, route).await;
            }
            (Act::UnlinkSelf, Some(one), _) => {
                self.unlink(who, one, one.session, route).await;
            }
            (Act::UnlinkSibling, Some(one), Some(other)) => {
                self.unlink(who, one, other.session, route).await;
            }
            (Act::RotateKey, Some(one), _) if chance.random_bool(0.7) => self.rotate_companion(who, one, route).await,
            (Act::RotateKey, ..) => {
                let (device, request) = (self.people.device(), request_id(&self.people.env));
                self.change_phone(who, Pending::Rotate { device, request }, route).await;
            }
            (Act::Validate, Some(one), _) => self.validate(who, one.session, (Level::Linearizable, first)).await,
            (Act::ValidateLocal, Some(one), _) => self.validate(who, one.session, (Level::Local, first)).await,
            (Act::Why, ..) => match self.ended().choose(chance) {
                Some(ended) => self.why(who, *ended, first).await,
                None => {
                    self.list(who, first).await;
                }
            },
            _ => drop(self.link(who, &way).await),
        }
    }

    /// Companion count at which a link is replaced by an unlink. Sometimes above the limit, to test the refusal.
    fn room(&self, chance: &mut StdRng) -> usize {
        COMPANION_LIMIT_DEFAULT as usize + usize::from(chance.random_bool(0.15))
    }
}

/// Validates recent sessions on one node, without retries.
async fn gateway(people: &People, node: usize, design: &Design) {
    let mut chance = design.chance(500 + node as u64);
    let who = Actor::new(format!("gateway {node}"));
    while people.stage.phase() == Phase::Storm {
        let back = chance.random_range(0..LATEST);
        if let Some(known) = people.recent_session(back) {
            let level = if chance.random_bool(0.35) { Level::Local } else { Level::Linearizable };
            let name = who.name();
            let (ask, about) = (people.ask(node, &name), (&known.account, known.session));
            let _ = match chance.random_bool(0.4) {
                true => ask.validate_streamed(about, level).await,
                false => ask.validate(about, level).await,
            };
        }
        tokio::time::sleep(Duration::from_millis(chance.random_range(design.question_ms.clone()))).await;
    }
}
