//! The phases that call the nodes directly. They run the workloads of other subcommands in this one's rounds, so that
//! two builds can be compared.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use kindred_core::env::Env;
use serde_json::Value;

use super::args::Args;
use super::report::{Figure, Round};
use crate::harness::{ClusterArgs, Harness, print_status};
use crate::loadgen::driver::Pace;
use crate::overload::GENERATOR_CORES_MAX;

const IN_FLIGHT: usize = 64;
/// Each node is the home of one region.
const HOMES: u32 = 3;

/// The workload of `kindred bench --operations pairing`, with one shard per region and with `--shards`.
pub(super) async fn saturation(
    args: &Args,
    env: &Env,
    local: &ClusterArgs,
    name: &str,
    round: &mut Round,
) -> anyhow::Result<()> {
    let mut rates = Vec::new();
    for (figure, shards) in [(Figure::SaturationOneShard, 1), (Figure::SaturationAllShards, args.scale.shards)] {
        let harness = Harness::start(env, local, &format!("{name}-{}", figure.key()), HOMES, shards).await?;
        let before = harness.wait_caught_up().await?;
        let stats = harness.pairings(local.batch_size(), &Pace::Closed(IN_FLIGHT)).await?.stats;
        ensure!(stats.failed() == 0, "pairings at saturation failed: {:?}", stats.errors);
        harness.check_all_applied(&before).await?;
        print_status(&format!("saturation with {shards} shards: {:.0} pairings per second", stats.per_second()));
        round.record(figure, stats.per_second());
        rates.push(stats.per_second());
    }
    round.record(Figure::SaturationRatio, rates[1] / rates[0]);
    Ok(())
}

/// Runs `kindred bench overload` as a child process, and reads its report.
pub(super) async fn storm(args: &Args, local: &ClusterArgs, name: &str, round: &mut Round) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(std::env::current_exe()?);
    // The executable holds all tools, and its name selects one.
    command.arg0("kindred-bench");
    command.args(["overload", "--admission=on", "--output=json", "--server"]).arg(local.binary()?);
    command.args([format!("--seconds={}", args.seconds), format!("--phase={}", args.seconds)]);
    command.args([format!("--round={}", local.batch_size()), format!("--log={}", local.log)]);
    command.arg(format!("--factor={}", args.scale.factor));
    command.args(local.threads.map(|threads| format!("--threads={threads}")));
    command.args(local.plaintext.then_some("--plaintext"));
    if let Some(data) = &local.data {
        command.arg("--data").arg(data.join(format!("{name}-storm")));
    }
    let child = command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn()?;
    let output = child.wait_with_output().await?;
    ensure!(output.status.success(), "`kindred bench overload` failed; see its error above");
    let report: Value = serde_json::from_slice(&output.stdout)?;
    let number = |path: &str| {
        let number = report.pointer(&format!("/runs/0/{path}")).and_then(Value::as_f64);
        number.with_context(|| format!("the report of `kindred bench overload` has no {path}"))
    };
    let calm = number("calm/validation_p99_ms")?;
    let storm = number("storm/validation_p99_ms")?;
    round.record(Figure::CalmValidationP99, calm);
    round.record(Figure::StormValidationP99, storm);
    round.record(Figure::StormRatio, storm / calm);
    round.record(Figure::StormSaturatedRounds, (number("storm/generator_cores")? > GENERATOR_CORES_MAX).into());
    round.record(Figure::RecoveredShare, number("after/links_per_second")? / number("after/offered_per_second")?);
    for (figure, path) in [
        (Figure::StormProbeDelay, "storm/probe_delay_p99_ms"),
        (Figure::StormUsers, "storm/offered_per_second"),
        (Figure::StormLinks, "storm/links_per_second"),
        (Figure::StormNodeCores, "storm/server_cores"),
        (Figure::StormGeneratorCores, "storm/generator_cores"),
        (Figure::StormFailedValidations, "storm/validation_errors"),
        (Figure::StormElections, "elections"),
    ] {
        round.record(figure, number(path)?);
    }
    Ok(())
}
