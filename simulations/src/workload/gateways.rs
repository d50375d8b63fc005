//! Gateways that check tokens by themselves, with the client crate as in production. Each lives for a while and is followed by
//! one that knows nothing yet; in a story there is one for as long as the run lasts. What they say goes into the history, where
//! it is judged: nothing here knows what would be right.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use kindred_client::gateway::{Gateway, Options, Verdict};
use kindred_core::id::{AccountId, SessionId};
use kindred_recorder::driver::KnownSession;
use kindred_recorder::{Edge, Token};
use rand::RngExt as _;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use tokio::time::{Instant, sleep, timeout};

use super::design::Design;
use super::household::Household;
use super::people::People;
use super::stage::Phase;
use crate::summary::Violation;

/// Their draws, apart from all others.
const CHANCE: u64 = 900;
/// One in so many tokens comes with a new connection.
const CONNECTS: f64 = 0.1;
/// Nobody waits longer for that; simulated time.
const CONNECTS_WITHIN: Duration = Duration::from_secs(2);
/// How long a gateway lives, simulated ms.
const LIVES_MS: std::ops::Range<u64> = 5_000..60_000;
/// A gateway that still lets in whoever has ended is asked again for so long; a little more than it may take. Simulated time.
const ASKS_FOR: Duration = Duration::from_secs(32);
/// Between two looks.
const PAUSE: Duration = Duration::from_millis(50);

/// The gateway that there is just now.
#[derive(Default)]
pub struct AtTheEdge(Mutex<Option<Edge>>);

impl AtTheEdge {
    fn now(&self) -> Option<Edge> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn begins(&self, edge: Edge) {
        *self.0.lock().unwrap_or_else(PoisonError::into_inner) = Some(edge);
    }
}

impl People {
    /// What the gateway says of a token; none before there is one.
    pub fn check_at_the_edge(&self, of: (&AccountId, SessionId), token: &Token) -> Option<Verdict> {
        Some(self.edge.now()?.check(&self.stage.recorder, of, token))
    }
}

/// Shows them tokens, old ones too, for ever.
pub async fn follow(people: &People, design: &Design) {
    let mut chance = design.chance(CHANCE);
    let mut ends_at = Instant::now();
    for life in 0_u32.. {
        let who = if life == 0 { "edge".to_owned() } else { format!("edge~{life}") };
        match Gateway::start(&people.any_node, &people.env, Options::default()) {
            Ok(gateway) => people.edge.begins(Edge { who, gateway }),
            Err(error) => {
                let text = format!("a gateway does not start: {error}");
                return people.stage.violates(Violation::new("liveness", text));
            }
        }
        ends_at += Duration::from_millis(chance.random_range(LIVES_MS));
        // Once everything is whole the last one stays, so that there is time to see what it has missed.
        while !design.story.is_empty() || Instant::now() < ends_at || people.stage.phase() >= Phase::Heal {
            sleep(Duration::from_millis(chance.random_range(design.question_ms.clone()))).await;
            // A story says itself who is connected to whom.
            let connects = chance.random_bool(CONNECTS) && design.story.is_empty();
            show(people, connects, &mut chance).await;
        }
    }
}

async fn show(people: &People, connects: bool, chance: &mut StdRng) {
    let households = people.households();
    let of = |household: &Arc<Household>| {
        let account = household.account.clone();
        household.old_tokens().into_iter().map(move |(session, token)| (account.clone(), session, token))
    };
    let tokens: Vec<_> = households.iter().flat_map(of).collect();
    let Some((account, session, token)) = tokens.choose(chance) else { return };
    if connects && let Some(edge) = people.edge.now() {
        // Whether it gets the connection does not matter to anybody: that it ends no session does.
        timeout(CONNECTS_WITHIN, edge.gateway.connect(&token.jwt, 0)).await.ok();
    }
    people.check_at_the_edge((account, *session), token);
}

/// A gateway is shown every token of somebody who is live.
pub fn is_live(people: &People, known: &KnownSession) {
    for token in tokens(people, known) {
        people.check_at_the_edge((&known.account, known.session), &token);
    }
}

/// A gateway is shown every token of somebody who has ended, until it refuses that one or has had its time, which began for all of
/// them at the same moment.
pub async fn has_ended(people: &People, known: &KnownSession, since: Instant) {
    let deadline = since + ASKS_FOR;
    for token in tokens(people, known) {
        let check = || people.check_at_the_edge((&known.account, known.session), &token);
        while let Some(Verdict::Valid(_) | Verdict::Undetermined { .. }) = check() {
            if Instant::now() >= deadline {
                return;
            }
            sleep(PAUSE).await;
        }
    }
}

/// The tokens of a session that its household has kept.
fn tokens(people: &People, known: &KnownSession) -> Vec<Token> {
    let households = people.households();
    let of_account = households.iter().filter(|household| household.account == known.account);
    let tokens = of_account.flat_map(|household| household.old_tokens());
    tokens.filter(|(session, _)| *session == known.session).map(|(_, token)| token).collect()
}
