//! `kindred ctl diagnose`: the most likely cause of a client's failure, from a saved snapshot or from the cluster.

use std::path::PathBuf;

use kindred_connect::{ClusterArgs, RpcContext as _};
use kindred_health::diagnosis::{Diagnosis, diagnose};
use kindred_process::output::{self, Output, fields, lines, table, thousands};
use kindred_wire::caller::Role;
use serde::Serialize;
use serde_json::json;

use super::{escaped, incident_lines, json_file, percent};

#[derive(Debug, clap::Args)]
pub struct Args {
    /// What the client saw, as JSON.
    ///
    /// For example: {"stage": "open", "error": "TIMEOUT", "region": "eu", "platform": "web", "app_version": "2.1.0",
    /// "clock_offset_ms": 300}. The platform and version are the companion's. It may also have "home_region",
    /// "approver_platform" and "approver_app_version", and "policy_version" and "scope" from the refusal. Every field
    /// is optional.
    #[arg(long, value_name = "FILE")]
    report: PathBuf,
    /// A snapshot from `kindred ctl health --output json`. With it, no cluster, address or certificate is needed.
    #[arg(long, value_name = "FILE")]
    snapshot: Option<PathBuf>,
}

pub async fn run(nodes: &ClusterArgs, args: &Args, output: Output) -> anyhow::Result<()> {
    let report = json_file::read_report(&args.report)?;
    let diagnosis: Diagnosis = match &args.snapshot {
        Some(path) => diagnose(&json_file::read_snapshot(path)?, &report),
        None => nodes.client_as(Role::Operator)?.diagnose(report.into()).await.rpc_context("diagnose")?.into(),
    };
    if output == Output::Json {
        return output::json(&diagnosis);
    }
    print!("{}", describe(&diagnosis));
    Ok(())
}

/// The name that an enum value has in JSON.
fn name(value: &impl Serialize) -> String {
    json!(value).as_str().unwrap_or_default().to_owned()
}

fn describe(diagnosis: &Diagnosis) -> String {
    let advice: Vec<_> = diagnosis.advice.iter().map(name).collect();
    let cause = format!("{} {}", name(&diagnosis.cause), escaped(&diagnosis.subject));
    let mut verdict = vec![("cause", cause.trim_end().to_owned())];
    verdict.extend((!diagnosis.device.is_empty()).then(|| ("device", escaped(&diagnosis.device))));
    verdict.push(("advice", advice.join(", ")));
    let mut text = fields(&verdict);
    let mut rows =
        table(&["dimension", "value", ">attempts", ">failed", ">other attempts", ">others failed", ">score"]);
    for evidence in &diagnosis.evidence {
        rows.add_row([
            escaped(&evidence.dimension),
            escaped(&evidence.value),
            thousands(evidence.attempts),
            percent(evidence.failures, evidence.attempts),
            thousands(evidence.other_attempts),
            percent(evidence.other_failures, evidence.other_attempts),
            format!("{:.1}", evidence.score),
        ]);
    }
    text += &format!("\n{}\n", escaped(&diagnosis.message));
    if !diagnosis.steps.is_empty() {
        text += "\nSafe steps for the user, in order:\n";
        text.extend(diagnosis.steps.iter().zip(1..).map(|(step, number)| format!(" {number}. {}\n", step.text())));
    }
    text += &format!("{}\n{}", incident_lines(&diagnosis.incidents), lines(&rows));
    text += "\nThe score is the log-likelihood that a fault in the group adds once other faults are allowed for.\n";
    if diagnosis.is_partial {
        text += "Some nodes did not report, so the calls that they served are missing.\n";
    }
    text
}
