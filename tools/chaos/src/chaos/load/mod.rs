//! `kindred chaos load`: runs the recorded workload against an existing cluster, while something else injects faults.
//!
//! ```text
//!  stdin ──commands──► round ──calls──► the cluster
//!                        └──history──► kindred-check ──► outcome
//! ```
//!
//! A run is one round, or two if it spans a [`disaster`].

mod commands;
mod connections;
mod disaster;
mod outcome;
mod round;

use std::path::PathBuf;

use kindred_connect::ClusterArgs;
use kindred_process::output::{self, Exit};

use self::commands::{Command, Commands};
use self::disaster::Checkpoint;
use self::outcome::Outcome;
use self::round::Target;

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of concurrently active accounts, which sets the rate: each makes about six operations per second.
    #[arg(long, default_value_t = 4, value_parser = clap::value_parser!(u16).range(1..=64))]
    accounts: u16,
    /// New connections per second. Each makes two calls, without retries.
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u16).range(1..=1_000))]
    connection_rate: u16,
    /// Seed for the clients' choices. Timing is not reproducible.
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Write the histories to this directory.
    #[arg(long, value_name = "DIR", default_value = "histories")]
    histories: PathBuf,
    #[command(flatten)]
    cluster: ClusterArgs,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let target = Target::connect(args).await?;
    let mut outcome = Outcome::default();
    outcome.error = run_rounds(&target, &mut outcome).await.err().map(|error| format!("{error:#}"));
    let failure = outcome.failure();
    outcome.ok = failure.is_none();
    output::json(&outcome)?;
    failure.map_or(Ok(()), |reason| Err(Exit::failed(reason)))
}

async fn run_rounds(target: &Target<'_>, outcome: &mut Outcome) -> anyhow::Result<()> {
    let mut commands = Commands::from_stdin();
    let before = target.round(1)?;
    let control = async {
        before.await_sessions(round::SESSIONS_AT_START).await?;
        commands::acknowledge("start")?;
        if commands.expect(&[Command::Checkpoint, Command::Stop]).await? == Command::Stop {
            return Ok(None);
        }
        let mut checkpoint = Checkpoint::take(&before.world).await?;
        commands::acknowledge("checkpoint")?;
        commands.expect(&[Command::Pause]).await?;
        checkpoint.diverge(&before.world).await?;
        Ok(Some(checkpoint))
    };
    let Some(checkpoint) = before.run(Box::pin(control), outcome).await? else { return Ok(()) };
    let expected = checkpoint.expected(&before.world).await?;
    commands::acknowledge("pause")?;

    commands.expect(&[Command::Resume]).await?;
    expected.check_gateway(&before.world)?;
    let after = target.round(2)?;
    let control = async {
        commands::acknowledge("resume")?;
        commands.expect(&[Command::Stop]).await?;
        expected.verify(&before.world).await
    };
    outcome.recovery = Some(after.run(Box::pin(control), outcome).await?);
    Ok(())
}
