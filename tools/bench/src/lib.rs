//! `kindred bench`: measures the figures of `docs/reference/benchmarks.md` on this machine. Server crates must not
//! depend on this crate.
//!
//! Every command is a [`Benchmark`]: it starts a system, measures it once and records figures. The harness repeats that
//! for each system and round, and prints the medians. Start reading at `harness/rounds.rs`.
//!
//! | Module | Holds |
//! |---|---|
//! | `calls`, `fleet`, `scale`, `backup` | The benchmarks |
//! | `stores` | Kindred, etcd, PostgreSQL and Redis behind one interface |
//! | `devices` | Devices that call the public gateway as the TypeScript SDK does |
//! | `harness` | Clusters, accounts, load, meters, rounds and the report |

mod backup;
mod calls;
mod devices;
mod fleet;
mod harness;
mod scale;
mod stores;

use kindred_process::interrupted;
use kindred_process::output::Exit;

use self::harness::rounds::{self, Benchmark};

/// Measure links, pairings, validations and revocations on a local cluster, without a gateway.
///
/// The nodes use mutual TLS, and devices have P-256 keys. The flags from --systems on also apply to the subcommands.
/// Exit codes: 0 every call and check succeeded · 1 one failed, and the report lists it · 2 usage error, a missing
/// program, or too few open files.
#[derive(Debug, clap::Parser)]
#[command(name = "bench", bin_name = "kindred bench", max_term_width = 110)]
#[command(args_conflicts_with_subcommands = true)]
struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    calls: calls::Args,
    #[command(flatten)]
    rounds: rounds::Args,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run the same workload against Kindred, etcd, PostgreSQL and Redis.
    Compare(calls::CompareArgs),
    /// Measure what connected devices cost behind the public gateway, and how soon they learn of an unlink.
    Fleet(fleet::Args),
    /// Same as `fleet --only gateway-storm`.
    Overload(FleetFlags),
    /// Same as `fleet --only idle`.
    Idle(FleetFlags),
    /// Measure the disk, memory and CPU time that a number of accounts needs on clusters of several sizes.
    Scale(scale::Args),
    /// Save and restore a backup, compare every account, and measure the cost of the log archive.
    Backup(backup::Args),
}

#[derive(Debug, clap::Args)]
struct FleetFlags {
    /// Further flags of `fleet`.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true)]
    flags: Vec<String>,
}

impl FleetFlags {
    fn with_phase(&self, phase: &str) -> Args {
        let preset = ["bench", "fleet", "--only", phase].into_iter();
        kindred_process::output::parse_args_from(preset.chain(self.flags.iter().map(String::as_str)).map(Into::into))
    }
}

pub fn main() -> std::process::ExitCode {
    kindred_process::run_tool(run(kindred_process::output::parse_args()))
}

async fn run(args: Args) -> anyhow::Result<()> {
    let benchmark: Box<dyn Benchmark> = match args.command {
        None => Box::new(args.calls.plan()),
        Some(Command::Compare(compare)) => Box::new(compare.plan()),
        Some(Command::Fleet(fleet)) => Box::new(fleet),
        Some(Command::Overload(flags)) => return Box::pin(run(flags.with_phase("gateway-storm"))).await,
        Some(Command::Idle(flags)) => return Box::pin(run(flags.with_phase("idle"))).await,
        Some(Command::Scale(scale)) => Box::new(scale),
        Some(Command::Backup(backup)) => Box::new(backup),
    };
    tokio::select! {
        biased;
        () = interrupted() => Err(Exit::failed("interrupted; all started servers were stopped")),
        result = rounds::run(&args.rounds, &*benchmark) => result,
    }
}

#[test]
fn references_are_current() {
    kindred_references::commands::check_tool::<Args>("bench");
}
