//! `kindred demo --story`: an outage on a real cluster. Four faults in the apps are followed by a bad rollout.
//!
//! [`users`] and then [`traffic`] link devices, while [`symptoms`] and [`steps`] act as the operator. Each step waits
//! for a condition that it reads from the cluster, and fails if the condition is never met.

mod outcome;
mod steps;
mod symptoms;
mod traffic;
mod users;

use std::cell::Cell;
use std::time::Duration;

use kindred_client::Client;
use kindred_process::output::Output;
use kindred_recorder::driver::Timing;
use kindred_wire::caller::Role;

use self::outcome::{Figures, Outcome};
use self::steps::{STEPS, Story};
use self::traffic::Traffic;
use self::users::Users;
use super::narrator::Narrator;
use crate::harness::{Run, RunArgs, supervise};

/// Generous, because no node is killed and a retry on a busy machine only adds load.
const TIMING: Timing =
    Timing { deadline: Duration::from_secs(60), attempt: Duration::from_secs(15), ..Timing::DEFAULT };

pub(super) async fn run(args: &RunArgs) -> anyhow::Result<()> {
    let run = Run::new(args, "kindred-story-")?;
    let mut narrator = Narrator::new(args.output, STEPS);
    narrator.welcome(&[
        "Every server works, and still users are signed out, cannot link or get no history. Then a policy goes wrong.",
        "This demo replays that outage on a real local cluster. Every figure is measured as it happens.",
    ]);
    let mut figures = Figures::default();
    // Every step has its own timeout.
    let error = supervise(Duration::MAX, run_steps(&run, &mut narrator, &mut figures)).await;
    let steps = narrator.close();
    let error = error?;
    let history = run.kept_history(error.is_some());
    let report = kindred_check::check_history(&kindred_check::read_file(&run.history)?);
    let outcome = Outcome::new(figures, report, steps, history, error);
    run.conclude(&outcome, Outcome::table, outcome.error.clone())?;
    if args.output == Output::Table {
        println!("\nThe cluster named every fault and reverted the bad policy by itself. No session was lost.");
    }
    Ok(())
}

async fn run_steps(run: &Run<'_>, narrator: &mut Narrator, figures: &mut Figures) -> anyhow::Result<()> {
    let (mut cluster, _, harness) = super::start_cluster(run, narrator, &[], TIMING).await?;
    let net = kindred_connect::net(cluster.tls.as_deref(), Role::Operator.name())?;
    let operator = Client::connect(net, &cluster.gateways())?;
    let gateway = kindred_connect::net(cluster.tls.as_deref(), Role::Gateway.name())?;
    let traffic = Traffic::new(&harness);
    // A ticket belongs to the region of the node that opens it. If the users failed over during a symptom, their first
    // region would get no healthy attempts, and so would never show that the symptom has ended.
    let users = Users::new(&harness, Client::connect(gateway, &cluster.gateways()[..1])?);
    let mut story = Story { harness: &harness, traffic: &traffic, users: &users, operator, narrator, figures };
    let result = replay(&mut story).await;
    harness.shut_down(&mut cluster)?;
    result
}

async fn replay(story: &mut Story<'_>) -> anyhow::Result<()> {
    let Story { harness, traffic, users, .. } = &*story;
    let is_over = Cell::new(false);
    let harness = *harness;
    let traffic = *traffic;
    let users = *users;
    let symptoms = async {
        let result = story.replay_symptoms().await;
        is_over.set(true);
        result
    };
    tokio::join!(symptoms, users.run(&is_over)).0?;
    let outage = async {
        let result = story.replay_rollout().await;
        harness.end();
        result
    };
    tokio::join!(outage, traffic.run()).0?;
    story.validate_sessions().await
}
