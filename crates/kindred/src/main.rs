//! The `kindred` binary: the server, the gateway sidecar, and commands for operators and devices.
//!
//! `demo`, `chaos`, `bench` and `sim` are separate programs; see [`tools`].

mod companion;
mod ctl;
mod dev;
mod edge;
#[cfg(test)]
mod fuzz;
mod phone;
mod recover;
mod serve;
mod session;
mod telemetry;
mod token;
mod tools;

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use kindred_cli::process::runtime;
use kindred_cli::{certificates, output, region_keys};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

/// Session coordination for multi-device accounts: linking a device never ends another session.
///
/// Exit codes: 0 it worked · 1 it failed, or a check found a violation · 2 wrong command line or configuration ·
/// 3 refused for good · 4 no answer or unknown outcome, try the same again.
#[derive(Parser)]
#[command(version, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Run one node.
    Serve(serve::Args),
    /// Run a three-region cluster on this machine.
    Dev(dev::Args),
    /// Link devices on a local cluster while nodes are killed, and verify that no other session ends.
    #[command(disable_help_flag = true)]
    Demo(tools::Args),
    /// Kill the nodes of a local cluster repeatedly under load, then check the client history.
    #[command(disable_help_flag = true)]
    Chaos(tools::Args),
    /// Act as the phone that owns an account.
    Phone(phone::Args),
    /// Act as a device that wants to be linked.
    Companion(companion::Args),
    /// Renew a device's token and show it.
    Token(token::Args),
    /// Check tokens for NGINX, Envoy and whoever speaks HTTP, beside them.
    Edge(edge::Args),
    /// Do what operators do: look at accounts and act upon them, export and import, turn the keys of regions.
    Ctl(ctl::Args),
    /// Benchmark links, validations, pairings and watches on a local cluster; `compare` adds other systems.
    #[command(disable_help_flag = true)]
    Bench(tools::Args),
    /// Run deterministic simulations of whole clusters in virtual time.
    #[command(disable_help_flag = true)]
    Sim(tools::Args),
    /// Make a stopped node the whole cluster, when majorities are gone for good. Without --accept-loss it only looks.
    Recover(recover::Args),
    /// Make and change the key-encryption keys of a cluster's regions.
    Keys(region_keys::Args),
    /// Make a certificate authority and certificates for development.
    Certificates(certificates::Args),
    /// Print the optimization level of this build, for benchmark reports.
    #[command(hide = true)]
    OptLevel,
}

fn main() -> ExitCode {
    output::finish(tools::forward_help().and_then(|()| run(Cli::parse().command)))
}

fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Serve(args) => serve::run(args),
        Command::Dev(args) => runtime(1)?.block_on(dev::run(args)),
        Command::Demo(args) => tools::exec("demo", &args.arguments),
        Command::Chaos(args) => tools::exec("chaos", &args.arguments),
        Command::Phone(args) => runtime(1)?.block_on(phone::run(args)),
        Command::Companion(args) => runtime(1)?.block_on(companion::run(args)),
        Command::Token(args) => runtime(1)?.block_on(token::run(args)),
        Command::Edge(args) => runtime(0)?.block_on(edge::run(args)),
        Command::Ctl(args) => runtime(1)?.block_on(ctl::run(args)),
        Command::Bench(args) => tools::exec("bench", &args.arguments),
        Command::Sim(args) => tools::exec("sim", &args.arguments),
        Command::Recover(args) => recover::run(&args),
        Command::Keys(args) => region_keys::run(args),
        Command::Certificates(args) => certificates::run(&args),
        Command::OptLevel => {
            println!("{}", env!("BUILT_WITH_OPT_LEVEL"));
            Ok(())
        }
    }
}
