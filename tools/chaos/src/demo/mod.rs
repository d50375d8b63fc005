//! `kindred demo`: the law at work. Devices are paired while nodes are killed, every call and answer is written down, and
//! the checkers of kindred-check say from that history alone whether every promise was kept.
//!
//! ```text
//!   steps, kills ──► lab ──calls──► three node processes ◄──calls── validators
//!                     └──history──► file ──► kindred-check ──► outcome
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

/// Plays it, then lets the history be judged.
async fn run(args: Args) -> anyhow::Result<()> {
    let run = Run::new(&args.run, "kindred-demo-")?;
    let mut tour = Tour::new(args.run.output, STEPS);
    tour.welcome(&[
        "Kindred keeps which devices are linked to an account. One law stands above all others:",
        "linking a device never ends another session, and nobody is told \"signed out\" without proof.",
        "This demo tries to break it: real processes, real disks, SIGKILL at the worst moments.",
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
            println!("  history                       {}", history.display());
        }
        println!("\nThe law held. Try it by hand: `kindred dev` (README, \"Try it by hand\").");
    }
    Ok(())
}

/// Starts the cluster, plays the steps beside the validators, stops the cluster.
async fn tell(run: &Run<'_>, tour: &mut Tour) -> anyhow::Result<()> {
    tour.begin(
        "start",
        "three nodes in three regions, each a process of its own",
        &[
            "Every node holds one replica of every shard: a directory shard, and one shard for each region's accounts",
            "and tickets. A shard has one leader; a majority must have a command on disk before it is acknowledged.",
        ],
    );
    tour.wait("the nodes to elect leaders");
    let (mut cluster, doors, harness) = run.start(Ground::Here, None, TIMING).await?;
    for node in &cluster.nodes {
        tour.say(&format!("{:12} {:16} process {}", node.name, node.gateway, node.pid().unwrap_or_default()));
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
    // Nobody needs a graceful end: what is kept is on the disks already, as was just shown.
    cluster.kill_all();
    lab.recorder.finish()?;
    told
}
