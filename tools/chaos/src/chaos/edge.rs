//! The gateways of a chaos run: one verifies tokens locally and one follows the revocation feed.

use std::time::Duration;

use kindred_client::gateway::Verdict;
use kindred_recorder::FeedFollower;
use kindred_recorder::driver::KnownSession;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::world::World;

const CHECK_INTERVAL_MS: std::ops::Range<u64> = 40..120;
/// Checks pick from this many of the newest tokens, whose sessions are likely to end soon.
const RECENT_TOKENS: usize = 80;
/// How long the gateway has to reject an ended session: slightly more than the checkers allow.
const REJECTION_TIMEOUT: Duration = Duration::from_secs(32);

pub(super) async fn check_tokens(world: &World, seed: u64) {
    let mut rng = StdRng::seed_from_u64(!seed);
    while !world.is_over() {
        if let Some((known, token)) = world.recent_token(rng.random_range(0..RECENT_TOKENS)) {
            world.edge.check(&world.recorder, (&known.account, known.session), &token);
        }
        sleep(Duration::from_millis(rng.random_range(CHECK_INTERVAL_MS))).await;
    }
}

/// Checks each token of an ended session until the gateway rejects it or the timeout expires.
pub(super) async fn await_rejection(world: &World, known: &KnownSession) {
    let deadline = Instant::now() + REJECTION_TIMEOUT;
    for token in world.tokens(known.session) {
        let check = || world.edge.check(&world.recorder, (&known.account, known.session), &token);
        while matches!(check(), Verdict::Valid(_) | Verdict::Undetermined { .. }) && Instant::now() < deadline {
            sleep(Duration::from_millis(CHECK_INTERVAL_MS.start)).await;
        }
    }
}

pub(super) fn follower(world: &World) -> FeedFollower<'_> {
    FeedFollower::new(&world.recorder, "follower", &world.any_node)
}

pub(super) async fn while_following<T>(follower: &mut FeedFollower<'_>, work: impl Future<Output = T>) -> T {
    let mut work = std::pin::pin!(work);
    loop {
        tokio::select! {
            biased;
            done = &mut work => return done,
            _ = follower.next() => {}
        }
    }
}
