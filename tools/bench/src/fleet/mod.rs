//! `kindred bench fleet`: what connected devices cost in the deployed configuration, and how soon they learn of an
//! unlink.
//!
//! ```text
//!   devices (sdk) ─► gRPC-Web, HTTP/2, TLS ─► kindred gateway ─► mutual TLS ─► three nodes in one region
//!
//!   one round:  empty ─► connect ─► idle ─► steady ─► renewal ─► pairing ─► pages
//!               ─► unlink ─► restart ─► drain ─► hang, and after a new start: gateway-storm
//! ```
//!
//! Device keys are P-256, DPoP is required, and admission control is on. Nodes and gateway have their default settings,
//! except that the gateway's limits on connections and streams fit the fleet, and that it has the chart's drain time
//! and a key for DPoP nonces. Each account has a phone and a browser. Both are connected, from addresses in different
//! /24 networks.
//!
//! # Method
//!
//! - **Rounds.** Each build imports its accounts once. Every round starts each system alone, on a copy of that data.
//!   The order is reversed in every second round.
//! - **Calls.** Each build is driven with the calls of its own TypeScript SDK. If `--sdk` names the baseline's, both
//!   get the same calls, which isolates the servers' share of a difference.
//! - **The steady cost** has its method in `phases/steady.rs`, and **the storm** through the gateway in `storm/mod.rs`.
//! - **Idle devices** cost what the servers use with them, minus what they use with the same accounts and no device.
//!   Nothing renews meanwhile. The nodes' background load varies by a few milliseconds per second, so a cost of a few
//!   microseconds per device shows only with tens of thousands of devices.
//! - **State checksums** are background load, so with many stored accounts each cost is measured between two of them.
//! - **Memory** is the resident set without mapped files. The nodes restart after the import, and their allocator
//!   returns freed pages to the kernel even while they are idle. The gateway's allocator has its default settings.
//! - **Renewals, pairings and QR pages** run beside the idle fleet, whose cost is subtracted. Heartbeats come in waves
//!   of 30 s, so the subtraction is exact only if a phase lasts a multiple of that.
//! - **A renewal** is `RenewToken`, with the nonce from the watch's latest heartbeat. SDK 0.2 calls `GetNonce` first.
//! - **A pairing** costs everything from the browser's TLS handshake until it has a token and watches its account. Its
//!   latency ends when both devices have the result. The phone calls `ScanTicket` and `ApproveTicket`. With SDK 0.3,
//!   the browser calls `GetNonce`, `OpenTicket`, `WatchTicket` and `WatchAccount`. With 0.2 it also calls `GetCluster`,
//!   a second `GetNonce`, `RenewToken`, and `ListSessions` twice, because the first lacks a DPoP nonce.
//! - **QR pages** open evenly during one phase, and are then held. A visitor whose code expires is replaced by another.
//! - **Unlinks** end browsers that connect in addition to the fleet. Latency counts from the scheduled start.
//! - **The restart** is SIGKILL and an immediate start. With `--restart-nodes`, the gateway starts once the nodes are
//!   ready again. Unlinks and pairings begin when the new gateway listens, and go on until all devices are back, but
//!   for one phase at most. The fleet shares one thread, so its watches start a few at a time. A browser that is
//!   being unlinked skips that queue, but not the gateway's. Its latency is thus a lower bound.
//! - **The drain** starts a second gateway, sends all new connections there, and gives the first one SIGTERM. A device
//!   is offline from the end of its watch until the next one has opened.
//! - **The hang** gives SIGSTOP to the node that the gateway prefers, and starts `--unlinks` unlinks at that moment.
//! - **Checks.** Each unlinked browser must get its own tombstone, no other device may get one, and no watch may skip a
//!   version. Devices retry as the SDK does. The report lists every retry, and every call that SDK 0.3 made because a
//!   reply lacked what it needed.
//!
//! # Fairness
//!
//! etcd and Redis have three processes each, and as many subscribers and connections as the fleet has devices and
//! connections. Each subscriber follows one key or channel at the leader or master. Delivery is the time from the start
//! of a write of 700 bytes until its subscriber has it, at the rate of the unlinks.
//!
//! Both do less than Kindred. They run without TLS, authentication, a gateway or any other load. They send no
//! heartbeats, so a subscriber cannot tell a quiet key from a member that is cut off. etcd replicates the write and can
//! resume a watch. Redis Pub/Sub stores nothing, so a subscriber that is away misses the message.

mod args;
mod checksums;
mod cluster;
mod direct;
mod gateway;
mod meter;
mod network;
mod peers;
mod phases;
mod population;
mod report;
mod sdk;
mod storm;
mod transport;

use std::collections::BTreeMap;

use kindred_core::env::Env;
use kindred_process::output::{self, Exit, Output};
use tokio::task::LocalSet;

pub(super) use self::args::Args;
use self::args::{Phase, System};
use self::cluster::StoredCluster;
use self::report::{Report, Round};
use crate::harness::print_status;
use crate::loadgen::affinity::CpuSplit;
use crate::page;

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let mut systems = args.systems()?;
    let env = kindred_client::env::real();
    peers::check_installed(&systems)?;
    gateway::check_open_files(args)?;
    if args.has(Phase::GatewayStorm) {
        CpuSplit::new()?;
    }
    args.save.iter().try_for_each(|file| page::check_destination(file))?;
    let mut report = Report::new(args, &env)?;
    let mut clusters = BTreeMap::new();
    for number in 1..=args.rounds {
        for system in systems.iter().copied() {
            print_status(&format!("round {number} of {}: {}", args.rounds, system.name()));
            let name = format!("fleet-{}-{number}", system.name().to_lowercase());
            let mut round = Round::default();
            let cluster = clusters.entry(system).or_default();
            if let Err(error) = Box::pin(measure(args, &env, system, &name, cluster, &mut round)).await {
                round.fail(format!("{error:#}"));
            }
            report.add(system, round);
            args.save.iter().try_for_each(|file| page::save(file, &report.to_json()))?;
        }
        systems.reverse();
    }
    match args.output {
        Output::Json => output::json(&report.to_json())?,
        Output::Table => report.print(),
    }
    match report.failures() {
        0 => Ok(()),
        count => Err(Exit::failed(format!("{count} operations or checks failed; the report lists them"))),
    }
}

/// Runs one system's round. `name` is its subdirectory of `--data`. The first round fills `cluster` for the later ones.
async fn measure<'a>(
    args: &Args,
    env: &'a Env,
    system: System,
    name: &str,
    cluster: &mut Option<StoredCluster<'a>>,
    round: &mut Round,
) -> anyhow::Result<()> {
    if matches!(system, System::Etcd | System::Redis) {
        return with_tasks(peers::measure(args, system, name, round)).await;
    }
    let build = args.build(system)?;
    if args.has_gateway() && cluster.is_none() {
        *cluster = Some(StoredCluster::import(args, env, &build.local, name).await?);
    }
    if let Some(cluster) = cluster.as_mut().filter(|_| args.has_fleet()) {
        let result = with_tasks(Box::pin(phases::measure(args, &build, cluster, round))).await;
        cluster.stop().and(result)?;
    }
    if let Some(cluster) = cluster.as_mut().filter(|_| args.has(Phase::GatewayStorm)) {
        let result = with_tasks(Box::pin(storm::measure(args, &build, cluster, round))).await;
        cluster.stop().and(result)?;
    }
    if args.has(Phase::Saturation) {
        direct::saturation(args, env, &build.local, name, round).await?;
    }
    if args.has(Phase::Storm) {
        direct::storm(args, &build.local, name, round).await?;
    }
    Ok(())
}

/// Runs `work`, and then ends the tasks of its devices and connections.
async fn with_tasks<T>(work: impl Future<Output = T>) -> T {
    LocalSet::new().run_until(work).await
}
