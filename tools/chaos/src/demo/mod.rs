//! `kindred demo`: links devices while nodes are killed, with narration. Every call and reply is recorded, and
//! `kindred-check` verifies the guarantees from that history alone.
//!
//! ```text
//!  steps ──► harness ──calls──► three node processes ◄──calls── validators
//!               └──history──► file ──► kindred-check ──► outcome
//! ```

mod kills;
mod lab;
mod outcome;
mod people;
mod placing;
mod steps;
mod tour;
mod validators;

use std::time::Duration;

use kindred_cli::cluster::{Ground, REGIONS};
use kindred_cli::output::{self, Output};

use self::lab::{Lab, TIMING};
use self::outcome::{Outcome, Played};
use self::steps::{STEPS, Stage};
use self::tour::Tour;
use crate::harness::{Run, RunArgs, supervise};

/// Link devices on a local cluster while nodes are killed, and verify that no other session ends.
#[derive(Debug, clap::Parser)]
#[command(name = "demo", bin_name = "kindred demo", max_term_width = 110)]
#[command(mut_arg("log", |log| log.default_value("info,openraft=error")))]
pub struct Args {
    #[command(flatten)]
    run: RunArgs,
}

/// Entry point of `kindred-demo`.
pub fn main() -> std::process::ExitCode {
    kindred_cli::process::run_tool(run(clap::Parser::parse()))
}

/// Runs the demo and checks its history.
async fn run(args: Args) -> anyhow::Result<()> {
    let run = Run::new(&args.run, "kindred-demo-")?;
    let mut tour = Tour::new(args.run.output, STEPS);
    tour.welcome(&[
        "Kindred stores which devices are linked to an account, as in \"scan a QR code to link your browser\".",
        "Linking a device never ends another session, and no device is signed out without a record of why.",
        "This demo tests both guarantees on a real local cluster by killing nodes in the middle of a link.",
    ]);
    // Every step has its own timeout.
    let error = supervise(Duration::MAX, tell(&run, &mut tour)).await;
    let steps = tour.close();
    let error = error?;
    let history = run.kept_history(error.is_some());
    let played = Played { nodes: REGIONS.len(), regions: REGIONS.len(), steps, history, error };
    let outcome = Outcome::new(played, &kindred_check::read_file(&run.history)?);
    match args.run.output {
        Output::Json => output::json(&outcome)?,
        Output::Table => print!("{}", outcome.table()),
    }
    if let Some(reason) = outcome.complaint() {
        return Err(run.fail(&reason));
    }
    if args.run.output == Output::Table {
        if let Some(history) = history {
            println!("  history                      {}", history.display());
        }
        println!("\nAll guarantees held. Next, link a device yourself: run `kindred dev` and see docs/tutorial.md.");
    }
    Ok(())
}

/// Starts the cluster, runs the steps while the validators run, and stops the cluster.
async fn tell(run: &Run<'_>, tour: &mut Tour) -> anyhow::Result<()> {
    tour.begin(
        "start",
        "start a cluster of three nodes, one process per region",
        &[
            "Each region has one shard (a Raft group) for its accounts; a directory shard maps accounts to regions.",
            "Every node replicates every shard. A write is acknowledged once a majority has it on disk.",
        ],
    );
    tour.wait("the nodes to elect leaders");
    let (mut cluster, doors, harness) = run.start(Ground::Here, None, TIMING).await?;
    for node in &cluster.nodes {
        tour.say(&format!("{:12} {:16} pid {}", node.name, node.gateway, node.pid().unwrap_or_default()));
    }
    tour.end(&run.recorder);
    let lab = Lab::new(harness);
    let mut stage = Stage { lab: &lab, cluster: &mut cluster, doors, tour };
    let story = async {
        let told = stage.play().await;
        lab.end();
        told
    };
    let (told, ()) = tokio::join!(story, validators::run(&lab));
    // No graceful shutdown is needed: everything acknowledged is on disk.
    cluster.kill_all();
    lab.recorder.finish()?;
    told
}
