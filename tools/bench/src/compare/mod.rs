//! `kindred bench compare`: runs the same workload against Kindred, an earlier build of it, etcd, PostgreSQL and Redis.
//! The systems alternate within one run, so background load affects all of them. Each has three processes on loopback
//! and syncs a write before acknowledging it. The method is in docs/reference/benchmarks.md.
//!
//! ```text
//!   plan ─► start the systems ─► for each section: thread trial, equal stores, rounds ─► report ─► table, page, plot
//! ```

mod failover;
mod output;
mod peers;
mod plan;
mod report;
mod results;
mod runner;
mod sections;
mod subject;
mod targets;

use std::path::Path;

use anyhow::Context as _;
use kindred_cli::output::{Exit, Output};
use tokio::time::Instant;

pub(super) use self::plan::Args;
use self::plan::Plan;
use self::report::Report;
use self::runner::Runner;
use self::subject::{Programs, Subject};

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let report = match &args.from {
        Some(file) => Report::load(file)?,
        None => measure(args).await?,
    };
    match args.output.unwrap_or(if args.quick { Output::Json } else { Output::Table }) {
        Output::Json => kindred_cli::output::json(&report.to_json())?,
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
    let (report, save_to) = (Report::new(&plan, &programs, &env)?, args.save.as_deref());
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
