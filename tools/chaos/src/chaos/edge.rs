//! A gateway that judges tokens by itself, and one that follows the revocations, while nodes die. The checkers judge what they say.

use std::time::Duration;

use kindred_client::gateway::Verdict;
use kindred_recorder::Follower;
use kindred_recorder::driver::KnownSession;
use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use tokio::time::{Instant, sleep};

use super::world::World;

/// Between two tokens that it is shown, ms.
const SHOWN_MS: std::ops::Range<u64> = 40..120;
/// It is shown mostly the latest tokens, whose sessions are about to end.
const LATEST: usize = 80;
/// Whoever has ended is refused within this time; a little more than the checkers allow.
const REFUSES_WITHIN: Duration = Duration::from_secs(32);

/// Shows the gateway tokens until the storm is over.
pub(super) async fn judge(world: &World, seed: u64) {
    let mut chance = StdRng::seed_from_u64(!seed);
    while !world.is_over() {
        if let Some((known, token)) = world.recent_token(chance.random_range(0..LATEST)) {
            world.edge.check(&world.recorder, (&known.account, known.session), &token);
        }
        sleep(Duration::from_millis(chance.random_range(SHOWN_MS))).await;
    }
}

/// Shows it every token of somebody who has ended, until it refuses that one or has had its time.
pub(super) async fn refuse(world: &World, known: &KnownSession) {
    let deadline = Instant::now() + REFUSES_WITHIN;
    for token in world.tokens(known.session) {
        let check = || world.edge.check(&world.recorder, (&known.account, known.session), &token);
        while matches!(check(), Verdict::Valid(_) | Verdict::Undetermined { .. }) && Instant::now() < deadline {
            sleep(Duration::from_millis(SHOWN_MS.start)).await;
        }
    }
}

/// Somebody who follows the revocations.
pub(super) fn follower(world: &World) -> Follower<'_> {
    Follower::new(&world.recorder, "follower", &world.any_node)
}

/// What becomes of `life`; the follower hears what there is to be heard meanwhile.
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
