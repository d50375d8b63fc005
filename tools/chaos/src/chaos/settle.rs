//! Final checks: after one more power loss and a restart, reads back every acknowledged account and session.

use std::time::Duration;

use anyhow::bail;
use kindred_check::checkers::liveness::SERVE;
use kindred_check::{Level, Note};
use kindred_cli::points::Doors;
use kindred_core::id::AccountId;
use kindred_recorder::Ask;
use kindred_recorder::driver::{KnownSession, Route};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use tokio::time::Instant;

use super::edge;
use super::strike::{HEALS_WITHIN, Striker};
use super::world::World;

const LANES: usize = 12;
/// How long the cluster has to return a definite verdict on a session.
const VERDICT_WITHIN: Duration = Duration::from_secs(30);
const PAUSE: Duration = Duration::from_millis(100);

/// Fails if a read gets no answer. The history checkers verify the answers themselves.
pub(super) async fn settle(striker: &mut Striker<'_, '_>) -> anyhow::Result<()> {
    striker.kill_all().await?;
    striker.heal().await?;
    ask_all(striker.world, &striker.doors).await
}

/// Waits for the replicas to converge, then reads every account and session. Every read must be answered.
pub(super) async fn ask_all(world: &World, doors: &Doors) -> anyhow::Result<()> {
    level(doors).await?;
    world.recorder.note("chaos", Note::Step { name: SERVE.into(), ms: 0 });
    let (accounts, known) = (world.accounts.borrow().clone(), world.sessions());
    let lanes = (0..LANES).map(|lane| audit(world, lane, &accounts, &known));
    futures::future::try_join_all(lanes).await?;
    Ok(())
}

/// Waits until all replicas have applied the same entries.
async fn level(doors: &Doors) -> anyhow::Result<()> {
    doors.level(HEALS_WITHIN).await.map(drop)
}

async fn audit(world: &World, lane: usize, accounts: &[AccountId], known: &[KnownSession]) -> anyhow::Result<()> {
    let who = format!("auditor {}", lane + 1);
    for (number, account) in accounts.iter().enumerate().skip(lane).step_by(LANES) {
        let what = format!("listing the sessions of {account}");
        world.require(&what, &who, Route::read(number), async |ask| ask.list(account).await).await?;
    }
    for (number, known) in known.iter().enumerate().skip(lane).step_by(LANES) {
        verdict(world, &who, number % world.node_count(), known).await?;
    }
    Ok(())
}

async fn verdict(world: &World, who: &str, first: usize, known: &KnownSession) -> anyhow::Result<()> {
    let deadline = Instant::now() + VERDICT_WITHIN;
    for node in (0..world.node_count()).cycle().skip(first) {
        let told = world.ask(node, who).validate((&known.account, known.session), Level::Linearizable).await;
        match told.ok().and_then(|reply| reply.verdict) {
            Some(Verdict::Valid(_)) => return Ok(()),
            Some(Verdict::SignedOut(_)) => {
                edge::refuse(world, known).await;
                let what = format!("WhySignedOut for session {}", known.session);
                let why = async |ask: Ask<'_>| ask.why(&known.account, known.session).await;
                return world.require(&what, who, Route::read(node), why).await.map(drop);
            }
            _ if Instant::now() >= deadline => break,
            _ => tokio::time::sleep(PAUSE).await,
        }
    }
    bail!("timed out waiting for a verdict on session {} of {}", known.session, known.account)
}
