//! `kindred bench compare`: runs the same workload against Kindred, an earlier build of it, etcd, PostgreSQL and Redis.
//! The systems alternate within one run, so background load affects all of them. Each has three processes on loopback
//! and syncs a write before acknowledging it.
//!
//! ```text
//!   plan ─► start the systems ─► for each section: thread trial, equal stores, rounds ─► report ─► table, page, plot
//! ```
//!
//! # Fairness
//!
//! - **Writes.** A link is `ApproveTicket` with two signatures and a 256-byte envelope. In the other systems, one
//!   transaction replaces a 700-byte account record if its version matches, and adds a 640-byte record. Every system
//!   makes the same number of writes: four to each new account, shuffled so that one account's writes are far apart.
//! - **Reads** pick uniformly from the whole store. Kindred runs linearizable `Validate`. Streamed validations cycle
//!   through 32,768 picks, 512 to a message, and are shown beside the other systems' unbatched reads.
//! - **Store size.** Kindred first makes `--store` pairings, four per account. Before each section, the other systems
//!   are loaded with as many accounts and link records as Kindred has then.
//! - **Threads.** A trial at 64 in flight runs each value twice and chooses the fastest, separately for writes and
//!   reads: `worker_threads` for Kindred, `GOMAXPROCS` for etcd, `io-threads` for Redis, and for PostgreSQL the number
//!   of calls that are pipelined on one connection. Streamed validation keeps the value chosen for unary reads,
//!   although the leader's threads limit it, so compare two builds with `--only stream --no-trial`.
//! - **Durability.** Kindred and etcd sync on a majority. PostgreSQL syncs on the primary and one of two standbys.
//!   Redis syncs on the master (`appendfsync always`) and waits for one replica to receive the write. The last two have
//!   no consensus, so their guarantees are weaker.
//! - **Setup.** Only the `tls` section uses TLS. Kindred has one shard for all accounts, and no admission control. etcd
//!   is called through its leader, and restarted after each bulk load, which would otherwise slow it. PostgreSQL has
//!   256 MB of shared buffers.
//! - **Failover** is the longest time without a completed write after SIGKILL of the leader, with 64 writers. Kindred
//!   and etcd get the same retry loop.
//! - **Rounds.** The order of the systems is reversed in every second round. The first tenth of a measurement is
//!   warm-up, and registering accounts and preparing tickets are not measured. A measurement with an error, a dead
//!   process or an inactive replica is repeated once and listed; a second failure rejects the figure.
//! - **CPU time.** A measurement starts when all systems together use less than a quarter of a core, or after 10 s. It
//!   counts all three servers and their child processes until they are that idle again, so it includes the compaction
//!   that it caused. Work that a timer starts later, such as autovacuum, checkpoints and ticket expiry, counts only if
//!   it falls into the system's own turn. No run lasts long enough to pay for the removal of tickets after 24 hours.
//! - **Disk** is the length of all files in the running nodes' data directories, including logs, after an import of
//!   accounts with two sessions and a tombstone.
//!
//! # Profiling
//!
//! Run `kindred bench compare --only links --systems kindred --store 0 --no-trial --round 20000` with a release build.
//! When a round starts, attach `perf record --call-graph dwarf` to the process ids that it prints.

mod failover;
mod measures;
mod output;
pub(crate) mod peers;
mod plan;
mod report;
pub(crate) mod results;
mod runner;
mod sections;
mod subject;
mod targets;

use std::path::Path;

use anyhow::Context as _;
use kindred_process::output::{Exit, Output};
use tokio::time::Instant;

pub(super) use self::plan::Args;
use self::plan::Plan;
use self::report::Report;
pub(super) use self::results::median;
use self::runner::Runner;
use self::subject::{Programs, Subject};

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let report = match &args.from {
        Some(file) => Report::load(file)?,
        None => measure(args).await?,
    };
    match args.output.unwrap_or(if args.quick { Output::Json } else { Output::Table }) {
        Output::Json => kindred_process::output::json(&report.to_json())?,
        Output::Table => output::print(&report),
    }
    if let Some(page) = &args.report {
        output::write_page(&report, page)?;
    }
    match report.problems().len() {
        0 => Ok(()),
        count => Err(Exit::failed(format!("{count} measurements were rejected or failed; see the reasons above"))),
    }
}

async fn measure(args: &Args) -> anyhow::Result<Report> {
    let plan = Plan::new(args)?;
    let programs = subject::find_programs(&plan.systems)?;
    args.save.iter().chain(&args.report).try_for_each(|file| crate::page::check_destination(file))?;
    let env = kindred_client::env::real();
    // Declared before the servers so that it is dropped after them.
    let temporary = tempfile::Builder::new().prefix("kindred-peers-").tempdir()?;
    let dir = plan.local.data.as_ref().map_or_else(|| temporary.path().to_owned(), |dir| dir.join("peers"));
    if plan.local.data.is_some() && dir.exists() {
        return Err(Exit::usage(format!("{} exists already; pass a different --data directory", dir.display())));
    }
    std::fs::create_dir_all(&dir).with_context(|| format!("create {}", dir.display()))?;
    // PostgreSQL may run as another user, which must be able to traverse this directory.
    std::fs::set_permissions(&dir, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let report = Report::new(&plan, &programs, &env)?;
    let save_to = args.save.as_deref();
    let mut runner = Runner { env: &env, plan: &plan, subjects: Vec::new(), report, save_to, started: Instant::now() };
    start_systems(&mut runner, &programs, &dir).await?;
    for section in &plan.sections {
        runner.status(&format!("section {section:?}"));
        if let Err(error) = runner.run_section(*section).await {
            runner.fail(&format!("section {section:?}"), &error);
        }
    }
    runner.report.finish(runner.started.elapsed());
    runner.save();
    Ok(runner.report)
}

async fn start_systems(runner: &mut Runner<'_>, programs: &Programs, dir: &Path) -> anyhow::Result<()> {
    let plan = runner.plan;
    for system in plan.systems.iter().copied() {
        if !plan.sections.iter().any(|section| section.includes(system) && !section.has_own_clusters()) {
            continue;
        }
        runner.status(&format!("starting {}", system.name()));
        let subject = match programs.get(&system) {
            Some(program) => Subject::peer(system, program, dir, plan).await,
            None => Subject::kindred(runner.env, system, &plan.cluster(system), "main").await,
        };
        runner.subjects.push(subject.with_context(|| format!("start {}", system.name()))?);
    }
    Ok(())
}
