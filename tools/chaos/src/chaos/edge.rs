//! The gateways of a chaos run: one verifies tokens locally and one follows the revocation feed.

use std::time::Duration;

use kindred_client::gateway::Verdict;
use kindred_recorder::Follower;
use kindred_recorder::driver::KnownSession;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::world::World;

/// The interval between token checks.
const SHOWN_MS: std::ops::Range<u64> = 40..120;
/// Checks pick from this many of the newest tokens, whose sessions are likely to end soon.
const LATEST: usize = 80;
/// How long the gateway has to reject an ended session: slightly more than the checkers allow.
const REFUSES_WITHIN: Duration = Duration::from_secs(32);

/// Checks recent tokens until the fault phase ends.
pub(super) async fn judge(world: &World, seed: u64) {
    let mut chance = StdRng::seed_from_u64(!seed);
    while !world.is_over() {
        if let Some((known, token)) = world.recent_token(chance.random_range(0..LATEST)) {
            world.edge.check(&world.recorder, (&known.account, known.session), &token);
        }
        sleep(Duration::from_millis(chance.random_range(SHOWN_MS))).await;
    }
}

/// Checks each token of an ended session until the gateway rejects it or the timeout expires.
pub(super) async fn refuse(world: &World, known: &KnownSession) {
    let deadline = Instant::now() + REFUSES_WITHIN;
    for token in world.tokens(known.session) {
        let check = || world.edge.check(&world.recorder, (&known.account, known.session), &token);
        while matches!(check(), Verdict::Valid(_) | Verdict::Undetermined { .. }) && Instant::now() < deadline {
            sleep(Duration::from_millis(SHOWN_MS.start)).await;
        }
    }
}

pub(super) fn follower(world: &World) -> Follower<'_> {
    Follower::new(&world.recorder, "follower", &world.any_node)
}

/// Polls the follower until `work` completes.
pub(super) async fn beside<T>(follower: &mut Follower<'_>, life: impl Future<Output = T>) -> T {
    let mut life = std::pin::pin!(life);
    loop {
        tokio::select! {
            biased;
            done = &mut life => return done,
            _ = follower.next() => {}
        }
    }
}
