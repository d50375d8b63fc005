//! Validates sessions continuously through every node. A ready node gets one attempt, and must return a verdict.

use std::cell::{Cell, RefCell};
use std::time::Duration;

use kindred_check::Level;
use kindred_recorder::driver::KnownSession;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::Serialize;
use tokio::time::{Instant, sleep};

use crate::chaos::workload::RECENT_SESSIONS;
use crate::chaos::world::World;
use crate::harness::millis;

/// Local reads pick sessions that are at least this old, because a replica may rightly not know a newer one yet.
const LOCAL_AGE_MIN: Duration = Duration::from_secs(3);
const EXAMPLES_MAX: usize = 12;

#[derive(Clone, Debug, Default, Serialize)]
pub(super) struct Tally {
    pub(super) total: u64,
    pub(super) local: u64,
    /// Those that got a verdict at the first attempt, by node.
    pub(super) answered_by_node: Vec<u64>,
    /// A leaving node gave no verdict, and a ready node did. A leaving node is unready and closes its connections.
    pub(super) redirected: u64,
    /// A ready node returned an error or UNDETERMINED, or did not reply.
    pub(super) unanswered: u64,
    /// Describes the first unanswered ones.
    pub(super) examples: Vec<String>,
    pub(super) slowest_ms: u64,
}

pub(super) struct Validators<'w> {
    world: &'w World,
    is_leaving: Vec<Cell<bool>>,
    tally: RefCell<Tally>,
}

impl<'w> Validators<'w> {
    pub(super) fn new(world: &'w World) -> Self {
        let tally = Tally { answered_by_node: vec![0; world.node_count()], ..Tally::default() };
        Self { world, is_leaving: vec![Cell::new(false); world.node_count()], tally: tally.into() }
    }

    pub(super) fn set_leaving(&self, node: usize) {
        self.is_leaving[node].set(true);
    }

    pub(super) fn tally(&self) -> Tally {
        self.tally.borrow().clone()
    }

    /// Makes at most `rate` validations per second at each node, one at a time.
    pub(super) async fn run(&self, rate: u32, seed: u64) {
        futures::future::join_all(
            (0..self.world.node_count()).map(|node| self.run_at(node, Duration::from_secs(1) / rate, seed)),
        )
        .await;
    }

    async fn run_at(&self, node: usize, interval: Duration, seed: u64) {
        let world = self.world;
        let actor = format!("gateway {}", node + 1);
        let mut rng = StdRng::seed_from_u64(!seed.wrapping_mul(1_000).wrapping_add(node as u64));
        // The number of sessions that are old enough for a local read, and the number at `counted_at`.
        let mut old = 0;
        let mut counted = world.session_count();
        let mut counted_at = Instant::now();
        while !world.is_over() {
            let count = world.session_count();
            if counted_at.elapsed() >= LOCAL_AGE_MIN {
                (old, counted, counted_at) = (counted, count, Instant::now());
            }
            let (level, back) = match rng.random_range(0..3) {
                0 if old > 0 => (Level::Local, rng.random_range(count - old..count)),
                1 => (Level::Linearizable, rng.random_range(0..count.max(1))),
                _ => (Level::Linearizable, rng.random_range(0..RECENT_SESSIONS)),
            };
            if world.is_up(node)
                && let Some(known) = world.recent_session(back)
            {
                self.validate(node, &actor, &known, level).await;
            }
            sleep(interval.mul_f64(rng.random_range(0.5..1.5))).await;
        }
    }

    async fn validate(&self, node: usize, actor: &str, known: &KnownSession, level: Level) {
        let started = Instant::now();
        let mut result = self.attempt(node, actor, known, level).await;
        let is_redirected = result.is_err() && self.is_leaving[node].get();
        if is_redirected {
            result = self.attempt(node % super::INITIAL_NODES, actor, known, level).await;
        }
        let mut tally = self.tally.borrow_mut();
        tally.total += 1;
        tally.local += u64::from(level == Level::Local);
        tally.slowest_ms = tally.slowest_ms.max(millis(started.elapsed()));
        match result {
            Ok(()) if is_redirected => tally.redirected += 1,
            Ok(()) => tally.answered_by_node[node] += 1,
            Err(cause) => {
                tally.unanswered += 1;
                if tally.examples.len() < EXAMPLES_MAX {
                    let account = &known.account;
                    let ms = millis(started.elapsed());
                    let text = format!("{level:?} validation of {account} by {actor}, after {ms} ms: {cause}");
                    eprintln!("unanswered: {text}");
                    tally.examples.push(text);
                }
            }
        }
    }

    /// Succeeds with any definite verdict. The history checkers decide whether it was the right one.
    async fn attempt(&self, node: usize, actor: &str, known: &KnownSession, level: Level) -> Result<(), String> {
        let reply = self.world.recording(node, actor).validate((&known.account, known.session), level).await;
        match reply.map_err(|error| error.to_string())?.verdict {
            Some(Verdict::Undetermined(verdict)) => Err(format!("UNDETERMINED {}", verdict.reason().as_str_name())),
            Some(_) => Ok(()),
            None => Err("the reply has no verdict".to_owned()),
        }
    }
}
