//! Gateways that verify tokens locally with the production client. Each is replaced after a while by one with empty
//! state; a scripted run keeps a single gateway. Verdicts are recorded in the history and checked there.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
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

const CHANCE: u64 = 900;
/// Share of token checks that also open a connection.
const CONNECTS: f64 = 0.1;
const CONNECTS_WITHIN: Duration = Duration::from_secs(2);
/// A gateway's lifetime, in simulated ms.
const LIVES_MS: std::ops::Range<u64> = 5_000..60_000;
/// How long to wait for a gateway to reject an ended session. Slightly above the allowed bound.
const ASKS_FOR: Duration = Duration::from_secs(32);
const PAUSE: Duration = Duration::from_millis(50);

/// The gateway that is currently running.
#[derive(Default)]
pub struct AtTheEdge(Mutex<Option<Edge>>);

impl AtTheEdge {
    fn now(&self) -> Option<Edge> {
        self.0.lock().clone()
    }

    fn begins(&self, edge: Edge) {
        *self.0.lock() = Some(edge);
    }
}

impl People {
    /// Checks a token at the gateway and records the verdict. Returns `None` until a gateway has started.
    pub fn check_at_the_edge(&self, of: (&AccountId, SessionId), token: &Token) -> Option<Verdict> {
        Some(self.edge.now()?.check(&self.stage.recorder, of, token))
    }
}

/// Runs gateways and presents tokens to them, including old ones. Returns only if a gateway fails to start.
pub async fn follow(people: &People, design: &Design) {
    let mut chance = design.chance(CHANCE);
    let mut ends_at = Instant::now();
    for life in 0_u32.. {
        let who = if life == 0 { "edge".to_owned() } else { format!("edge~{life}") };
        match Gateway::start(&people.any_node, &people.env, Options::default()) {
            Ok(gateway) => people.edge.begins(Edge { who, gateway }),
            Err(error) => {
                let text = format!("gateway failed to start: {error}");
                return people.stage.violates(Violation::new("liveness", text));
            }
        }
        ends_at += Duration::from_millis(chance.random_range(LIVES_MS));
        // Keep the last gateway after healing, so that the final checks see what it missed.
        while !design.story.is_empty() || Instant::now() < ends_at || people.stage.phase() >= Phase::Heal {
            sleep(Duration::from_millis(chance.random_range(design.question_ms.clone()))).await;
            // A script controls connections itself.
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
        // The result is irrelevant. What matters is that connecting ends no session.
        timeout(CONNECTS_WITHIN, edge.gateway.connect(&token.jwt, 0)).await.ok();
    }
    people.check_at_the_edge((account, *session), token);
}

/// Presents every token of a live session to the gateway.
pub fn is_live(people: &People, known: &KnownSession) {
    for token in tokens(people, known) {
        people.check_at_the_edge((&known.account, known.session), &token);
    }
}

/// Presents each token of an ended session until the gateway rejects it. All sessions share the deadline counted from
/// `since`.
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

/// Returns the retained tokens of a session.
fn tokens(people: &People, known: &KnownSession) -> Vec<Token> {
    let households = people.households();
    let of_account = households.iter().filter(|household| household.account == known.account);
    let tokens = of_account.flat_map(|household| household.old_tokens());
    tokens.filter(|(session, _)| *session == known.session).map(|(_, token)| token).collect()
}
