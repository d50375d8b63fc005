//! Final checks: after one more power loss and a restart, reads back every acknowledged account and session.

use std::time::Duration;

use anyhow::bail;
use kindred_check::checkers::cluster::liveness::SERVE;
use kindred_check::{Level, Note};
use kindred_core::id::AccountId;
use kindred_launcher::failpoints::FailpointClients;
use kindred_recorder::RecordingClient;
use kindred_recorder::driver::{KnownSession, Route};
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use tokio::time::Instant;

use super::edge;
use super::injector::{HEAL_TIMEOUT, Injector};
use super::world::World;

const CONCURRENCY: usize = 12;
/// How long the cluster has to return a definite verdict on a session.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(30);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// Kills and restarts all nodes, then reads back every account and session. Fails if a read gets no answer.
pub(super) async fn verify_after_power_loss(injector: &mut Injector<'_, '_>) -> anyhow::Result<()> {
    injector.kill_all().await?;
    injector.heal().await?;
    verify_all(injector.world, &injector.failpoints).await
}

/// Waits for the replicas to converge, then reads everything back.
pub(super) async fn verify_all(world: &World, failpoints: &FailpointClients) -> anyhow::Result<()> {
    failpoints.wait_converged(HEAL_TIMEOUT).await?;
    read_back(world).await
}

/// Reads every account and session. Every read must be answered.
pub(super) async fn read_back(world: &World) -> anyhow::Result<()> {
    world.recorder.note("chaos", Note::Step { name: SERVE.into(), ms: 0 });
    let accounts = world.accounts.borrow().clone();
    let known = world.sessions();
    let lanes = (0..CONCURRENCY).map(|lane| audit(world, lane, &accounts, &known));
    futures::future::try_join_all(lanes).await?;
    Ok(())
}

async fn audit(world: &World, lane: usize, accounts: &[AccountId], known: &[KnownSession]) -> anyhow::Result<()> {
    let actor = format!("auditor {}", lane + 1);
    for (number, account) in accounts.iter().enumerate().skip(lane).step_by(CONCURRENCY) {
        let what = format!("listing the sessions of {account}");
        world.require(&what, &actor, Route::read(number), async |client| client.list(account).await).await?;
    }
    for (number, known) in known.iter().enumerate().skip(lane).step_by(CONCURRENCY) {
        await_verdict(world, &actor, world.next_up(number), known).await?;
    }
    Ok(())
}

pub(super) async fn await_verdict(
    world: &World,
    actor: &str,
    first: usize,
    known: &KnownSession,
) -> anyhow::Result<()> {
    let deadline = Instant::now() + VERDICT_TIMEOUT;
    for node in (0..world.node_count()).cycle().skip(first) {
        let result = world.recording(node, actor).validate((&known.account, known.session), Level::Linearizable).await;
        match result.ok().and_then(|reply| reply.verdict) {
            Some(Verdict::Valid(_)) => return Ok(()),
            Some(Verdict::SignedOut(_)) => {
                edge::await_rejection(world, known).await;
                let what = format!("WhySignedOut for session {}", known.session);
                let why =
                    async |client: RecordingClient<'_>| client.why_signed_out(&known.account, known.session).await;
                return world.require(&what, actor, Route::read(node), why).await.map(drop);
            }
            _ if Instant::now() >= deadline => break,
            _ => tokio::time::sleep(RETRY_INTERVAL).await,
        }
    }
    bail!("timed out waiting for a verdict on session {} of {}", known.session, known.account)
}
