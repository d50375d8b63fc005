//! `kindred demo`: links devices while nodes are killed, with narration. Every call and reply is recorded, and
//! `kindred-check` verifies the guarantees from that history alone.
//!
//! ```text
//!  steps ──► harness ──calls──► three node processes ◄──calls── validators
//!               └──history──► file ──► kindred-check ──► outcome
//! ```

mod devices;
mod failpoint_kill;
mod harness;
mod narrator;
mod outcome;
mod placement;
mod steps;
mod story;
mod validators;

use std::path::Path;
use std::time::Duration;

use kindred_launcher::cluster::{Cluster, Topology};
use kindred_launcher::failpoints::FailpointClients;
use kindred_process::output::Output;
use kindred_recorder::driver::Timing;

use self::harness::{DemoHarness, TIMING};
use self::narrator::Narrator;
use self::outcome::{Outcome, RunRecord};
use self::steps::{Demo, STEPS};
use crate::harness::{Harness, Run, RunArgs, supervise};

/// Link devices on a local cluster while nodes are killed, and verify that no other session ends.
#[derive(Debug, clap::Parser)]
#[command(name = "demo", bin_name = "kindred demo", max_term_width = 110)]
#[command(mut_arg("log", |log| log.default_value("info,openraft=error")))]
pub struct Args {
    /// Replay an outage instead, in about three minutes: four faults in the apps and a bad rollout, each named and
    /// ended.
    #[arg(long)]
    story: bool,
    #[command(flatten)]
    run: RunArgs,
}

pub fn main() -> std::process::ExitCode {
    kindred_process::run_tool(run(kindred_process::output::parse_args()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    if args.story {
        return story::run(&args.run).await;
    }
    let run = Run::new(&args.run, "kindred-demo-")?;
    let mut narrator = Narrator::new(args.run.output, STEPS);
    narrator.welcome(&[
        "Kindred stores which devices are linked to an account, as in \"scan a QR code to link your browser\".",
        "Linking a device never ends another session, and no device is signed out without a record of why.",
        "This demo tests both guarantees on a real local cluster by killing nodes in the middle of a link.",
    ]);
    // Every step has its own timeout.
    let error = supervise(Duration::MAX, run_steps(&run, &mut narrator)).await;
    let steps = narrator.close();
    let error = error?;
    let history = run.kept_history(error.is_some()).map(Path::to_owned);
    let record = RunRecord { steps, history: history.as_deref(), error };
    let outcome = Outcome::new(record, &kindred_check::read_file(&run.history)?);
    run.conclude(&outcome, Outcome::table, outcome.failure())?;
    if args.run.output == Output::Table {
        if let Some(history) = history {
            println!("  history                      {}", history.display());
        }
        println!("\nAll guarantees held. Next, link a device yourself: run `kindred dev` and see docs/tutorial.md.");
    }
    Ok(())
}

async fn run_steps(run: &Run<'_>, narrator: &mut Narrator) -> anyhow::Result<()> {
    let explanation = &[
        "Each region has one shard (a Raft group) for its accounts; a directory shard maps accounts to regions.",
        "Every node replicates every shard. A write is acknowledged once a majority has it on disk.",
    ];
    let (mut cluster, failpoints, harness) = start_cluster(run, narrator, explanation, TIMING).await?;
    let demo_harness = DemoHarness::new(harness);
    let mut demo = Demo { harness: &demo_harness, cluster: &mut cluster, failpoints, narrator };
    let script = async {
        let result = demo.run().await;
        demo_harness.end();
        result
    };
    let (result, ()) = tokio::join!(script, validators::run(&demo_harness));
    demo_harness.shut_down(&mut cluster)?;
    result
}

/// The first step of each demo.
async fn start_cluster(
    run: &Run<'_>,
    narrator: &mut Narrator,
    explanation: &[&str],
    timing: Timing,
) -> anyhow::Result<(Cluster, FailpointClients, Harness)> {
    narrator.begin("start", "start a cluster of three nodes, one process per region", explanation);
    narrator.wait("the nodes to elect leaders");
    let (cluster, failpoints, harness) = run.start(Topology::Loopback, None, timing).await?;
    for node in &cluster.nodes {
        narrator.say(&format!("{:12} {:16} pid {}", node.name, node.gateway, node.pid().unwrap_or_default()));
    }
    narrator.end(&run.recorder);
    Ok((cluster, failpoints, harness))
}

#[test]
fn references_are_current() {
    kindred_references::commands::check_tool::<Args>("demo");
}
