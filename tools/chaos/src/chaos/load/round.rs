//! One round: the workload with its own accounts and history, followed by the final checks.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures::future::LocalBoxFuture;
use kindred_check::checkers::pairing::held_tickets::{FAULTS_UNRECORDED, IN_MEMORY};
use kindred_check::{Note, Recorder};
use kindred_client::{Client, Error};
use kindred_connect::RpcContext as _;
use kindred_core::id::{ClusterId, hex};
use kindred_recorder::driver::{Connections, KnownSession};
use kindred_wire::caller::Role;
use kindred_wire::convert::raw;
use kindred_wire::net::Net;
use kindred_wire::pb::session::v1::validate_reply::Verdict;
use kindred_wire::pb::session::v1::{Level, ValidateRequest};
use tokio::time::{Instant, sleep};

use super::outcome::{Outcome, RoundOutcome};
use super::{Args, connections};
use crate::chaos::outcome::{count_operations, unanswered_operations};
use crate::chaos::report::{Report, longest_stall_ms};
use crate::chaos::world::World;
use crate::chaos::{edge, final_checks, workload};
use crate::harness::{Harness, millis};

/// The fewest long-lived connections of the workload. Behind a load balancer, each may reach another node.
const CONNECTIONS_MIN: usize = 3;
/// The sessions that the workload creates before faults may begin.
pub(super) const SESSIONS_AT_START: usize = 20;
/// The sessions that it must create after the last fault.
const SESSIONS_AT_END: usize = 20;
/// The fewest sessions of a round. They are usually enough for every kind of operation to succeed.
const SESSIONS_MIN: usize = 150;
/// The sessions added at a time while a required operation has not succeeded. The workload draws operations at random.
const SESSIONS_PER_EXTENSION: usize = 50;
const EXTENSIONS_MAX: usize = 6;
/// How long the workload may go without a new session while a round waits for some.
const PROGRESS_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The cluster under load.
pub(super) struct Target<'a> {
    pub(super) args: &'a Args,
    pub(super) net: Arc<dyn Net>,
    cluster: ClusterId,
    regions: Vec<String>,
    /// Keeps this run's account names apart from those of other runs.
    name: String,
}

impl<'a> Target<'a> {
    pub(super) async fn connect(args: &'a Args) -> anyhow::Result<Self> {
        let net = args.cluster.net(Role::Gateway)?;
        let (cluster, reply) =
            args.cluster.client_over(net.clone())?.cluster().await.rpc_context("get cluster info")?;
        let name = format!("load-{}", hex(&kindred_client::env::real().random::<4>()));
        Ok(Self { args, net, cluster, regions: reply.regions, name })
    }

    /// Prepares a round without contacting the cluster, which may be down.
    pub(super) fn round(&self, number: u32) -> anyhow::Result<Round<'_>> {
        let name = format!("{}-{number}", self.name);
        let history = self.args.histories.join(format!("{name}.jsonl"));
        let started = Instant::now();
        let now_us = move || u64::try_from(started.elapsed().as_micros()).unwrap_or(u64::MAX);
        let recorder = Arc::new(Recorder::to_file(&history, now_us)?);
        // Another program configures the cluster and injects its faults.
        for step in [IN_MEMORY, FAULTS_UNRECORDED] {
            recorder.note("cluster", Note::Step { name: step.into(), ms: 0 });
        }
        let addresses = self.args.cluster.addresses();
        let connect = |addresses: &[String]| Client::connect(self.net.clone(), addresses);
        let nodes = addresses.chunks(1).cycle().take(addresses.len().max(CONNECTIONS_MIN));
        let connections = Connections {
            cluster: self.cluster,
            regions: self.regions.clone(),
            nodes: nodes.map(connect).collect::<Result<_, _>>()?,
            any_node: connect(addresses)?,
        };
        let mut world = World::new(Harness::external(recorder, connections))?;
        world.account_prefix = format!("{name}.");
        Ok(Round { target: self, world, history, started })
    }
}

pub(super) struct Round<'a> {
    target: &'a Target<'a>,
    pub(super) world: World,
    history: PathBuf,
    started: Instant,
}

impl Round<'_> {
    /// Runs the workload until `control` finishes, reads everything back, and adds the checked history to `outcome`.
    /// The large futures are boxed, because nesting them overflows the stack of an unoptimized build.
    pub(super) async fn run<T>(
        &self,
        control: LocalBoxFuture<'_, anyhow::Result<T>>,
        outcome: &mut Outcome,
    ) -> anyhow::Result<T> {
        let world = &self.world;
        let args = self.target.args;
        let control = async {
            let controlled = async {
                let value = control.await?;
                self.await_sessions((world.session_count() + SESSIONS_AT_END).max(SESSIONS_MIN)).await?;
                let is_covered = || unanswered_operations(&count_operations(&world.recorder.events())).is_empty();
                extend_until(is_covered, || self.await_sessions(world.session_count() + SESSIONS_PER_EXTENSION))
                    .await?;
                anyhow::Ok(value)
            };
            let result = controlled.await;
            world.end();
            result
        };
        let clients = Box::pin(workload::run(world, usize::from(args.accounts), args.seed));
        let under_load =
            async { tokio::join!(control, clients, connections::run(self.target, world), longest_stall_ms(world)) };
        let mut follower = edge::follower(world);
        let (result, (), connections, stood_still_ms) = edge::while_following(&mut follower, under_load).await;
        let verify = async {
            let value = result?;
            Box::pin(final_checks::read_back(world)).await.context("final checks")?;
            anyhow::Ok(value)
        };
        let result = edge::while_following(&mut follower, verify).await;
        world.recorder.finish()?;
        let duration_ms = millis(self.started.elapsed());
        let history = Some(self.history.display().to_string());
        let report = Report { stood_still_ms, duration_ms, history, ..Report::default() };
        outcome.rounds.push(RoundOutcome::new(world, report, connections, kindred_check::read_file(&self.history)?));
        result
    }

    pub(super) async fn await_sessions(&self, wanted: usize) -> anyhow::Result<()> {
        let mut count = self.world.session_count();
        let mut changed = Instant::now();
        while count < wanted {
            sleep(POLL_INTERVAL).await;
            if self.world.session_count() > count {
                (count, changed) = (self.world.session_count(), Instant::now());
            }
            let seconds = PROGRESS_TIMEOUT.as_secs();
            ensure!(changed.elapsed() < PROGRESS_TIMEOUT, "the cluster created no session for {seconds} s");
        }
        Ok(())
    }
}

/// Extends a round at most [`EXTENSIONS_MAX`] times. The round's outcome reports a coverage gap that remains.
async fn extend_until<F>(is_covered: impl Fn() -> bool, extend: impl Fn() -> F) -> anyhow::Result<()>
where
    F: Future<Output = anyhow::Result<()>>,
{
    for _ in 0..EXTENSIONS_MAX {
        if is_covered() {
            break;
        }
        extend().await?;
    }
    Ok(())
}

/// Validates a session linearizably, outside the history.
pub(super) async fn verdict(client: &Client, known: &KnownSession) -> Result<Option<Verdict>, Error> {
    let request = ValidateRequest {
        account: raw(known.account.as_bytes()),
        session: raw(known.session.as_bytes()),
        level: Level::Linearizable.into(),
        ..ValidateRequest::default()
    };
    Ok(client.validate(request).await?.verdict)
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;

    #[tokio::test]
    async fn a_round_is_extended_until_it_is_covered_or_reaches_the_limit() {
        for (needed, expected) in [(0, 0), (2, 2), (usize::MAX, EXTENSIONS_MAX)] {
            let extensions = Cell::new(0);
            let extend = || async {
                extensions.set(extensions.get() + 1);
                Ok(())
            };
            extend_until(|| extensions.get() >= needed, extend).await.unwrap();
            assert_eq!(extensions.get(), expected, "{needed} needed");
        }
    }
}
