//! The `kindred` binary: the server, the public gateway, the sidecar, and commands for operators and devices.
//!
//! `demo`, `chaos`, `bench` and `sim` are separate programs; see [`tools`].

mod dev;
#[cfg(test)]
mod references;
mod tools;

use std::process::ExitCode;
use std::sync::LazyLock;

use clap::{CommandFactory as _, Parser, Subcommand};
use kindred_config::{certificates, region_keys};
use kindred_core::cluster::version::Build;
use kindred_device_cli::{companion, phone, token};
use kindred_process::{output, runtime};
use kindred_setup::{agent, setup};

#[cfg(not(test))]
#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

static VERSION: LazyLock<String> = LazyLock::new(|| kindred_telemetry::server::version_line(&build()));

fn build() -> Build {
    Build::current(env!("KINDRED_COMMIT"))
}

/// A replicated session store for multi-device accounts. Linking a device never ends another session.
///
/// To get started, run `kindred dev`. For production, run `kindred setup`.
///
/// Exit codes: 0 success; 1 failure, or a check found a violation; 2 invalid arguments or configuration; 3 refused, do
/// not retry; 4 unavailable or outcome unknown, retry the same command.
///
/// With --output json, the error that ends a command is the last line of standard error: an object `error` with
/// `exit_code`, `message`, `metadata` and `reason`. The reason is the cluster's, or else FAILED, USAGE, REFUSED or
/// UNAVAILABLE for the codes 1 to 4. The wording of `message` may change.
#[derive(Parser)]
#[command(version = VERSION.as_str(), max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Command,
}

#[derive(Subcommand)]
enum Command {
    /// Set this machine up for production, add machines, or restore a lost one.
    ///
    /// Without a subcommand, it writes the configuration, secrets and certificates to /etc/kindred, starts the services
    /// and checks them. It needs root. The first run needs --domain, --issuer and --backup, and asks for them on a
    /// terminal.
    ///
    /// A later run changes only the settings that you pass, and an empty value clears one. It changes no secret, and
    /// restarts only the services whose files have changed.
    ///
    /// JSON output has `machine`, `started`, `checks`, `restored`, `restored_until_ms`, `recovery_file`,
    /// `recovery_file_changed`, `app_file`, `notes`, and the app's settings as `app`, with null for secrets.
    Setup(Box<setup::Args>),
    /// Renew certificates, save backups, end idle sessions and admit invited machines.
    ///
    /// `kindred setup` runs it as a service on each machine.
    Agent(agent::Args),
    /// Run a cluster node.
    ///
    /// On SIGTERM or SIGINT, the node turns unready, transfers its leadership and closes the store. SIGHUP reloads the
    /// certificates.
    Serve(kindred_serve::Args),
    /// Run a local three-region cluster for development.
    ///
    /// It also runs the console and a public gateway, on loopback only, and prints their URLs (`console_url` and `url`
    /// in JSON). Registration is open, and anyone can start an account's recovery. With --plaintext, every client is an
    /// operator. With --lan, the public gateway also serves the local network (`lan` in JSON).
    ///
    /// Only this gateway serves the demo app, at / and /phone, and the relay for the app's encrypted history. `PUT
    /// /dev/relay/ID` stores up to 256 KiB once under an id of 16 to 128 base64url characters, and `GET` returns it, or
    /// status 204 if there is none. The relay keeps the latest 4,096 blobs or 32 MiB in memory for an hour.
    Dev(dev::Args),
    /// Link devices on a local cluster while nodes are killed. Verify that no other session ends.
    #[command(disable_help_flag = true)]
    Demo(tools::Args),
    /// Kill local nodes under load, then check the history.
    #[command(disable_help_flag = true)]
    Chaos(tools::Args),
    /// Act as an account's primary device: register, approve links and manage sessions.
    Phone(phone::Args),
    /// Act as a companion device: show a QR code or typed code and wait to be linked.
    ///
    /// A device that is already linked prints its session. JSON output is one `event` per line: `offered`, `scanned`,
    /// `linked`. A signal cancels the ticket, and the exit code is then 1 unless the device was linked first.
    Companion(companion::Args),
    /// Renew a device's token and print it.
    Token(token::Args),
    /// Run the public gateway for browsers and phones.
    ///
    /// It serves gRPC-Web. On SIGTERM or SIGINT, it turns unready, ends streams and lets other calls finish. SIGHUP
    /// reloads the certificates.
    Gateway(Box<kindred_gateway_cli::Args>),
    /// Run the sidecar that checks tokens for NGINX and Envoy.
    ///
    /// Other gateways can use it too. On SIGTERM or SIGINT, it turns unready, lets checks finish and writes the state
    /// file. SIGHUP reloads the certificates.
    Edge(kindred_sidecar::Args),
    /// Check from outside that users can sign in, link, get their history, call and unlink.
    ///
    /// It calls the public gateway as a phone and a browser do, and names the step that failed. Without --interval, it
    /// runs one round and exits with 0 if every step passed, or else with 1.
    ///
    /// JSON output is one line per round, with `ok`, `started_at_ms`, `steps` and `failure`. Each step has `step`, `ok`
    /// and `duration_ms`. `failure` is null, or has `step`, `reason`, `cause` and `advice`.
    Probe(Box<kindred_probe::Args>),
    /// Administer accounts, keys, nodes, shards and regions.
    Ctl(kindred_ctl::Args),
    /// Benchmark a local cluster; `compare` adds other systems.
    #[command(disable_help_flag = true)]
    Bench(tools::Args),
    /// Run deterministic simulations of whole clusters.
    #[command(disable_help_flag = true)]
    Sim(tools::Args),
    /// Rebuild the cluster from a stopped node after a majority is permanently lost.
    ///
    /// Without --accept-loss, this only reports what would be lost.
    ///
    /// In JSON, `whole` says that the given data directories hold a majority. `lost_shards` has the shards without a
    /// surviving replica, each with its region as `of`, its `slots` as inclusive ranges and the `nodes` that last held
    /// it; one that is also in `shards` lacks only these slots. A replica is `diverged` if its state differed from the
    /// others', `complete` if it had finished copying the shard, and `unassigned` if its node is not assigned the
    /// shard.
    ///
    /// `needed_bytes` is the most space that the recovery needs, and `free_bytes` what the disk has.
    /// `abandoned_accounts` were lost through --abandon-shards or with partly deleted slots, and their ids stay
    /// reserved. `found_again` counts the accounts restored to the account directory, and `deleted_again` the repeated
    /// deletions.
    Recover(kindred_ctl::disaster_recovery::Args),
    /// Create and change the regions' key-encryption keys.
    Keys(region_keys::Args),
    /// Generate a CA and certificates that you distribute and renew yourself.
    Certificates(certificates::Args),
    /// Inspect a node's configuration.
    #[command(subcommand)]
    Config(kindred_config::show::Command),
    /// Print a shell's completion script.
    ///
    /// For bash, add `source <(kindred completion bash)` to ~/.bashrc. For zsh, add the same with `zsh` to ~/.zshrc,
    /// after `compinit`. For fish, write the script to ~/.config/fish/completions/kindred.fish.
    Completion {
        /// The shell to print the script for.
        #[arg(value_enum)]
        shell: clap_complete::Shell,
    },
    /// Write the manual pages of all commands, for packages.
    #[command(hide = true)]
    Manual {
        #[arg(long, value_name = "DIR")]
        out: std::path::PathBuf,
    },
    /// Validate the flags and variables of `gateway`, for `setup`.
    #[command(hide = true)]
    CheckGateway {
        #[command(flatten)]
        gateway: Box<kindred_gateway_cli::Args>,
        #[arg(long, value_enum, default_value_t)]
        output: output::Output,
    },
    /// Validate the flags and variables of `probe`, for `setup`.
    #[command(hide = true)]
    CheckProbe(Box<kindred_probe::Args>),
    /// Print the optimization level of this build, for benchmark reports.
    #[command(hide = true)]
    OptLevel,
}

fn main() -> ExitCode {
    kindred_process::main(|| {
        tools::forward_help()?;
        let result = run(output::parse_args_from::<Cli>(kindred_ctl::account::arguments()).command);
        kindred_telemetry::shutdown();
        result
    })
}

/// No other crate exposes a future here, because it would be compiled in this crate, and with its optimization level.
fn run(command: Command) -> anyhow::Result<()> {
    match command {
        Command::Setup(args) => setup::run(*args),
        Command::Agent(args) => agent::run(args, build()),
        Command::Serve(args) => kindred_serve::run(args, build()),
        Command::Dev(args) => runtime(1)?.block_on(dev::run(args)),
        Command::Demo(args) => tools::exec("demo", &args.arguments),
        Command::Chaos(args) => tools::exec("chaos", &args.arguments),
        Command::Phone(args) => phone::run(args),
        Command::Companion(args) => companion::run(args),
        Command::Token(args) => token::run(args),
        Command::Gateway(args) => kindred_gateway_cli::run(*args, build()),
        Command::Edge(args) => kindred_sidecar::run(args, build()),
        Command::Probe(args) => kindred_probe::run(*args, build()),
        Command::Ctl(args) => kindred_ctl::run(args),
        Command::Bench(args) => tools::exec("bench", &args.arguments),
        Command::Sim(args) => tools::exec("sim", &args.arguments),
        Command::Recover(args) => kindred_ctl::disaster_recovery::run(&args),
        Command::Keys(args) => region_keys::run(args),
        Command::Certificates(args) => certificates::run(&args),
        Command::Config(command) => kindred_config::show::run(command),
        Command::Completion { shell } => {
            // The generator panics if it cannot write, as when the reader of a pipe has gone.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut Cli::command(), "kindred", &mut script);
            print!("{}", String::from_utf8(script)?);
            Ok(())
        }
        Command::Manual { out } => {
            std::fs::create_dir_all(&out)?;
            Ok(clap_mangen::generate_to(Cli::command(), out)?)
        }
        Command::CheckGateway { gateway, output } => gateway.check().and_then(|()| output.print(&true, "valid")),
        Command::CheckProbe(args) => kindred_probe::check(&args),
        Command::OptLevel => {
            println!("{}", env!("BUILT_WITH_OPT_LEVEL"));
            Ok(())
        }
    }
}
