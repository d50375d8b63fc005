//! `kindred ctl rollout`: staged rollouts of the linking policy.

mod forecast;
mod plan_file;
pub(super) mod show;

use std::path::{Path, PathBuf};

use bytes::Bytes;
use kindred_client::{Client, Error};
use kindred_connect::{RpcContext as _, rpc_error};
use kindred_health::limits::WINDOW_SECONDS_MAX;
use kindred_health::snapshot::Snapshot;
use kindred_process::output::{self, Exit, Output, exit};
use kindred_process::text::printable;
use kindred_reports::records::json_list;
use kindred_wire::pb::admin::v1 as pb;
use kindred_wire::reason::Reason;
use kindred_wire::status::{EXPECTED, FIELD, metadata};
use serde_json::json;

use self::forecast::Forecast;

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// Check a plan file, and show what it would change and how many devices it would refuse. Nothing starts.
    ///
    /// The forecast applies min_app_versions and methods to the last hour's requests for a ticket.
    Plan(PlanArgs),
    /// Start the first stage of a plan. The cluster then advances it, or rolls it back if it harms linking.
    Start(PlanArgs),
    /// Show the active policy and the rollouts: the progress of the latest, and earlier ones.
    Status,
    /// Keep a rollout in its current stage. Its cohort keeps the new policy.
    Halt(ChangeArgs),
    /// Let a halted rollout advance again.
    Resume(ChangeArgs),
    /// Return everyone to the previous policy. This also works after the rollout has completed. No session ends.
    Rollback(ChangeArgs),
}

#[derive(Debug, clap::Args)]
pub(super) struct PlanArgs {
    /// TOML file with the policy and its stages.
    file: PathBuf,
}

#[derive(Debug, clap::Args)]
pub(super) struct ChangeArgs {
    /// Policy version of the rollout. Defaults to the latest rollout.
    #[arg(id = "policy_version", value_name = "VERSION")]
    version: Option<u64>,
    /// Reason to record in the rollout's history.
    #[arg(long, value_name = "TEXT")]
    note: Option<String>,
}

pub(super) fn new_request_id() -> Bytes {
    Bytes::copy_from_slice(kindred_client::request_id(&kindred_client::env::real()).as_bytes())
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    match command {
        Command::Plan(PlanArgs { file }) => start(client, &file, true, output).await,
        Command::Start(PlanArgs { file }) => start(client, &file, false, output).await,
        Command::Status => status(client, output).await,
        Command::Halt(args) => change(client, "halt", pb::RolloutAction::Halt, args, output).await,
        Command::Resume(args) => change(client, "resume", pb::RolloutAction::Resume, args, output).await,
        Command::Rollback(args) => change(client, "rollback", pb::RolloutAction::RollBack, args, output).await,
    }
}

async fn start(client: &Client, file: &Path, dry_run: bool, output: Output) -> anyhow::Result<()> {
    let operation = if dry_run { "plan" } else { "start" };
    let plan = plan_file::read(file);
    let plan = plan.map_err(|problem| Exit::usage(printable(&format!("{}: {problem}", file.display()))))?;
    let request = pb::StartRolloutRequest { request_id: new_request_id(), plan: Some(plan), dry_run };
    let active = client.get_linking().await.rpc_context(operation)?.active.unwrap_or_default();
    let traffic = client.health(WINDOW_SECONDS_MAX).await.map(Snapshot::from);
    let reply = client.start_rollout(request).await;
    let reply = reply.map_err(|error| invalid_plan(file, &error).unwrap_or_else(|| rpc_error(operation, &error)))?;
    let rollout = reply.rollout.unwrap_or_default();
    let policy = rollout.plan.as_ref().and_then(|plan| plan.policy.as_ref());
    let forecast = traffic.ok().zip(policy).map(|(traffic, policy)| Forecast::new(policy, &traffic.funnel.segments));
    if output == Output::Json {
        let mut value = show::rollout_json(&rollout);
        if dry_run {
            (value["state"], value["events"]) = (json!("planned"), json!([]));
        }
        let active = show::policy_json(&active);
        return output::json(&json!({ "started": !dry_run, "active": active, "rollout": value, "forecast": forecast }));
    }
    let version = show::version(&rollout);
    println!("{}", show::policies(&active, policy));
    println!("{}", show::stages(&rollout, false));
    println!(
        "{}",
        forecast.map_or_else(|| "This node gave no counts for a forecast.\n".to_owned(), |it| it.describe())
    );
    if dry_run {
        println!("The plan is valid. Nothing was started; run `kindred ctl rollout start` with the same file.");
    } else {
        println!("Started the rollout of policy {version}. Follow it with `kindred ctl rollout status`.");
    }
    Ok(())
}

/// Restates the cluster's objection to a field with the file's key, which has no `_ms`.
fn invalid_plan(file: &Path, error: &Error) -> Option<anyhow::Error> {
    let details = metadata(error.status().filter(|_| error.reason() == Some(Reason::InvalidRequest))?);
    let is_in_file =
        |field: &&String| ["policy.", "stages", "expected_reasons"].iter().any(|key| field.starts_with(key));
    let key = details.get(FIELD).filter(is_in_file)?.trim_end_matches("_ms");
    let message = printable(&format!("{}: {key}: {}", file.display(), details.get(EXPECTED)?));
    Some(Exit::from_cluster(exit::USAGE, message, Reason::InvalidRequest.name(), details))
}

async fn status(client: &Client, output: Output) -> anyhow::Result<()> {
    let state = client.get_linking().await.rpc_context("status")?;
    if output == Output::Table {
        print!("{}", show::status(&state));
        return Ok(());
    }
    output::json(&json!({
        "active": state.active.as_ref().map(show::policy_json),
        "rollouts": json_list(&state.rollouts, show::rollout_json),
        "progress": state.progress.as_ref().map(show::progress_json),
        "stale": state.is_stale,
    }))
}

async fn change(
    client: &Client,
    operation: &str,
    action: pb::RolloutAction,
    ChangeArgs { version, note }: ChangeArgs,
    output: Output,
) -> anyhow::Result<()> {
    let policy_version = match version {
        Some(version) => version,
        None => {
            let state = client.get_linking().await.rpc_context(operation)?;
            if state.is_stale {
                return Err(Exit::unavailable(format!("{operation}: the metadata shard has no leader; try again")));
            }
            let latest = state.rollouts.first().map(show::version);
            latest.ok_or_else(|| Exit::refused(format!("{operation}: no rollout has been started")))?
        }
    };
    let request_id = new_request_id();
    let note = note.unwrap_or_default();
    let request = pb::ChangeRolloutRequest { request_id, policy_version, action: action.into(), note };
    let rollout = client.change_rollout(request).await.rpc_context(operation)?.rollout.unwrap_or_default();
    output.print(&json!({ "rollout": show::rollout_json(&rollout) }), show::summary(&rollout))
}
