//! `kindred chaos events`: checks that no event is lost while nodes are killed and a webhook endpoint is down.
//!
//! ```text
//!  links, unlinks ──► three node processes, under kills ──► webhook endpoint, event stream ──► an Inbox each
//!        └──acknowledged changes─────────────────────────────────────────────────────────────────► check
//! ```

mod consumers;
mod inbox;

use std::cell::{Cell, RefCell};
use std::convert::Infallible;
use std::io::Write as _;
use std::time::Duration;

use anyhow::Context as _;
use kindred_client::Client;
use kindred_core::id::{SessionId, hex};
use kindred_launcher::cluster::{Cluster, Topology};
use kindred_launcher::free_ports;
use kindred_process::output::fields;
use kindred_recorder::driver::{Route, Timing};
use kindred_wire::caller::Role;
use serde::Serialize;
use tokio::time::{sleep, timeout};

use self::consumers::{ENDED, LINKED, SharedInbox, read_stream, serve_webhooks};
use self::inbox::{Change, Delivery};
use super::injector::{HEAL_TIMEOUT, Injection, Injector};
use super::plan::Fault;
use super::report::panics;
use super::world::{World, link_via};
use crate::harness::{Run, RunArgs, millis, supervise};

const FAULTS: [Fault; 5] = [Fault::Leader, Fault::PowerLoss, Fault::Leader, Fault::Follower, Fault::Leader];
const FAULT_INTERVAL: Duration = Duration::from_secs(3);
const CONCURRENT_ACCOUNTS: usize = 24;
const LINKS_PER_ACCOUNT: usize = 20;
/// The endpoint goes down once this share of the links is done.
const OUTAGE_AFTER_PERCENT: u32 = 10;
/// How long the consumers have for the remaining events. A node pauses a failing endpoint for up to a minute.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(240);
/// A run times out after this much time per link, plus [`BASE_TIMEOUT`] and the outage.
const TIMEOUT_PER_LINK: Duration = Duration::from_millis(500);
const BASE_TIMEOUT: Duration = Duration::from_secs(480);
const POLL_INTERVAL: Duration = Duration::from_millis(250);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of acknowledged links after which the load stops.
    #[arg(long, default_value_t = 10_000, value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    links: u32,
    /// How long the webhook endpoint refuses connections.
    #[arg(long, value_name = "DURATION", default_value = "1m",
          value_parser = kindred_process::duration::seconds_in::<u64>(1..=3600))]
    outage: u64,
    /// Seed for the choice of nodes to kill. Timing is not reproducible.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    #[command(flatten)]
    run: RunArgs,
}

/// The result, as printed by `--output json`.
#[derive(Debug, Default, Serialize)]
struct Outcome {
    ok: bool,
    links: u32,
    unlinks: usize,
    kills: u64,
    stream_resumes: u64,
    webhook: Delivery,
    stream: Delivery,
    panics: Vec<String>,
    duration_ms: u64,
}

/// The acknowledged changes of the workload.
#[derive(Default)]
struct Acknowledged {
    changes: RefCell<Vec<Change>>,
    links: Cell<u32>,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let run = Run::new(&args.run, "kindred-events-")?;
    let mut outcome = Outcome::default();
    let limit = BASE_TIMEOUT + TIMEOUT_PER_LINK * args.links + Duration::from_secs(args.outage);
    let error = supervise(limit, run_faults(args, &run, &mut outcome)).await?;
    let failure = error.or_else(|| outcome.failure());
    (outcome.ok, outcome.duration_ms) = (failure.is_none(), millis(run.started.elapsed()));
    run.conclude(&outcome, Outcome::table, failure)
}

async fn run_faults(args: &Args, run: &Run<'_>, outcome: &mut Outcome) -> anyhow::Result<()> {
    eprintln!("starting three nodes in three regions");
    let (mut cluster, failpoints, harness) = run.start(Topology::Loopback, None, Timing::DEFAULT).await?;
    let world = World::new(harness)?;
    let net = kindred_connect::net(cluster.tls.as_deref(), Role::Operator.name())?;
    let nodes = cluster.gateways().into_iter().map(|node| Client::connect(net.clone(), &[node]));
    let nodes: Vec<_> = nodes.collect::<Result<_, _>>()?;
    let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
    configure_endpoint(&mut cluster, &address, &world).await?;

    let acknowledged = Acknowledged::default();
    let webhook = SharedInbox::default();
    let stream = SharedInbox::default();
    let check = || {
        let changes = acknowledged.changes.borrow();
        let webhook = webhook.lock();
        let stream = stream.lock();
        (webhook.check(&changes, &stream), stream.check(&changes, &webhook))
    };
    let has_recovered = Cell::new(false);
    let endpoint = async {
        tokio::select! {
            biased;
            () = until(|| acknowledged.links.get() * 100 >= args.links * OUTAGE_AFTER_PERCENT) => {}
            stopped = serve_webhooks(&address, &webhook, &world.env) => return stopped,
        }
        eprintln!("the webhook endpoint is down for {} s", args.outage);
        sleep(Duration::from_secs(args.outage)).await;
        has_recovered.set(true);
        serve_webhooks(&address, &webhook, &world.env).await
    };
    let mut injector = Injector::new(&world, &mut cluster, failpoints, args.seed);
    let work = async {
        let slots = (0..CONCURRENT_ACCOUNTS).map(|slot| link_and_unlink(&world, slot, args.links, &acknowledged));
        let load = async {
            futures::future::join_all(slots).await;
            world.end();
            Ok(())
        };
        tokio::try_join!(load, kill_nodes(&mut injector, &acknowledged, &mut outcome.kills))?;
        until(|| has_recovered.get()).await;
        eprintln!("waiting for the remaining events");
        let is_drained = || matches!(check(), (Delivery { faults: 0, .. }, Delivery { faults: 0, .. }));
        // After a timeout, the outcome names what is missing.
        let _ = timeout(DRAIN_TIMEOUT, until(is_drained)).await;
        anyhow::Ok(())
    };
    let failed = |stopped: anyhow::Result<Infallible>| stopped.map(drop);
    let result = tokio::select! {
        biased;
        result = work => result,
        stopped = endpoint => failed(stopped),
        stopped = read_stream(&nodes, &stream, &mut outcome.stream_resumes) => failed(stopped),
    };
    (outcome.webhook, outcome.stream) = check();
    outcome.links = acknowledged.links.get();
    outcome.unlinks = acknowledged.changes.borrow().iter().filter(|change| change.kind == ENDED).count();
    outcome.panics = panics(&cluster);
    world.shut_down(&mut cluster)?;
    result
}

/// Restarts the nodes with a webhook endpoint. Its events begin once the cluster has stored its first progress.
async fn configure_endpoint(cluster: &mut Cluster, address: &str, world: &World) -> anyhow::Result<()> {
    cluster.kill_all();
    // Hexadecimal digits are valid base64 too.
    let secret = format!("whsec_{}", hex(&world.env.random::<24>()));
    for node in &mut cluster.nodes {
        let path = node.dir.join("webhook-secret");
        kindred_process::files::write_secret(&path, &secret)?;
        let path = serde_json::json!(path);
        let mut config = std::fs::OpenOptions::new().append(true).open(node.config())?;
        write!(config, "\n[webhooks.chaos]\nurl = \"http://{address}/\"\nsecret = {path}\n")?;
        node.spawn()?;
    }
    cluster.wait_ready(HEAL_TIMEOUT).await?;
    let operator = cluster.operator()?;
    let listed = async {
        while !operator.list_webhooks().await.is_ok_and(|webhooks| !webhooks.is_empty()) {
            sleep(POLL_INTERVAL).await;
        }
    };
    timeout(HEAL_TIMEOUT, listed).await.context("wait for the cluster to list the webhook endpoint")
}

/// Registers one account after another. Each links companions and unlinks all but the latest.
async fn link_and_unlink(world: &World, slot: usize, links: u32, acknowledged: &Acknowledged) {
    let is_done = || acknowledged.links.get() >= links;
    for generation in (0_u64..).take_while(|_| !is_done()) {
        let name = format!("events.{slot}.{generation}");
        let Some(account) = world.register(&name, slot % world.regions.len()).await else { continue };
        let record = |kind: &str, session: SessionId| {
            let change = Change { account: name.clone(), kind: kind.to_owned(), session: session.to_string() };
            acknowledged.changes.borrow_mut().push(change);
        };
        let actor = account.actor("phone");
        let nodes = world.node_count();
        let mut previous = None;
        for turn in (slot..slot + LINKS_PER_ACCOUNT).take_while(|_| !is_done()) {
            let options = link_via(turn / nodes % nodes, turn % nodes, None);
            let Some(receipt) = account.link(&actor, &options).await else { continue };
            record(LINKED, receipt.session);
            acknowledged.links.set(acknowledged.links.get() + 1);
            let Some(session) = previous.replace(receipt.session) else { continue };
            let reply = account.unlink(&actor, &account.primary(), session, Route::write(turn % nodes)).await;
            if reply.is_some_and(|reply| reply.tombstone.is_some()) {
                record(ENDED, session);
            }
        }
    }
}

/// Kills nodes from the first link until the load has ended, and at least once.
async fn kill_nodes(injector: &mut Injector<'_, '_>, done: &Acknowledged, kills: &mut u64) -> anyhow::Result<()> {
    until(|| done.links.get() > 0).await;
    for fault in FAULTS.into_iter().cycle() {
        if let Injection::Hit(processes) = injector.inject(fault).await? {
            *kills += processes;
        }
        injector.heal().await?;
        eprintln!("{} links, {kills} kills", done.links.get());
        if timeout(FAULT_INTERVAL, until(|| injector.world.is_over())).await.is_ok() {
            break;
        }
    }
    Ok(())
}

async fn until(condition: impl Fn() -> bool) {
    while !condition() {
        sleep(POLL_INTERVAL).await;
    }
}

impl Outcome {
    fn consumers(&self) -> [(&'static str, &Delivery); 2] {
        [("webhook", &self.webhook), ("stream", &self.stream)]
    }

    fn failure(&self) -> Option<String> {
        let faulty = self.consumers().into_iter().find(|(_, delivery)| delivery.faults > 0);
        let fault = faulty.map(|(name, delivery)| format!("{name}: {}", delivery.examples.join("; ")));
        let panic = self.panics.first().map(|line| format!("a node panicked: {line}"));
        let untested = (self.kills == 0).then(|| "no node was killed; run again with more --links".to_owned());
        fault.or(panic).or(untested)
    }

    fn table(&self) -> String {
        let mut rows = vec![
            ("links", self.links.to_string()),
            ("unlinks", self.unlinks.to_string()),
            ("kills", self.kills.to_string()),
            ("stream resumes", self.stream_resumes.to_string()),
        ];
        rows.extend(self.consumers().map(|(name, Delivery { events, repeats, faults, .. })| {
            (name, format!("{events} events, {repeats} repeats, {faults} faults"))
        }));
        rows.push(("took", format!("{} s", self.duration_ms / 1000)));
        fields(&rows)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn run_without_a_kill_fails() {
        assert!(Outcome::default().failure().is_some_and(|reason| reason.contains("no node was killed")));
        assert_eq!(Outcome { kills: 1, ..Outcome::default() }.failure(), None);
    }
}
