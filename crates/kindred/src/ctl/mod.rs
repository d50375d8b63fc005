//! `kindred ctl`: what operators ask for. Who calls is proved by the certificate of the connection.

mod account;
mod export;
pub(crate) mod file;
mod idle;
pub(crate) mod import;
mod keys;
mod moving;
mod nodes;
mod shards;
mod timeline;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};
use kindred_cli::connect::Nodes;
use kindred_cli::output::Output;
use kindred_wire::caller::Role;

/// Flags of `ctl`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: Nodes,
    /// How to print.
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(subcommand)]
    subject: Subject,
}

#[derive(Debug, clap::Subcommand)]
enum Subject {
    /// Look at an account, or act upon it.
    Account(account::Args),
    /// Write all accounts to a file; where one was begun, --resume goes on.
    Export(export::Args),
    /// Install the accounts of a file; those that are there already are left alone. Run again, it goes on.
    Import(import::Args),
    /// Find sessions that nobody uses any more; with --apply, warn their owners and end them in the end.
    Idle(idle::Args),
    /// Look at the keys that the regions sign with, and turn them.
    #[command(subcommand)]
    Keys(keys::Act),
    /// Look at the nodes, drain them, and have them leave.
    #[command(subcommand)]
    Node(nodes::Act),
    /// Look at the shards, and place them by hand.
    #[command(subcommand)]
    Shard(shards::Act),
    /// Say what the shards of a region survive.
    #[command(subcommand)]
    Region(shards::RegionAct),
    /// The same as `kindred recover`: works on the data directory of a stopped node, and asks no other.
    Recover(crate::recover::What),
}

/// Does one thing.
pub async fn run(args: Args) -> anyhow::Result<()> {
    if let Subject::Recover(what) = &args.subject {
        return crate::recover::recover(what, args.output);
    }
    let client = args.nodes.client_as(Role::Operator)?;
    match args.subject {
        Subject::Account(account) => account::run(&client, account, args.output).await,
        Subject::Export(export) => export::run(&client, &export, args.output).await,
        Subject::Import(import) => import::run(&client, &import, args.output).await,
        Subject::Idle(idle) => idle::run(&client, &idle, args.output).await,
        Subject::Keys(act) => keys::run(&client, act, args.output).await,
        Subject::Node(act) => nodes::run(&client, act, args.output).await,
        Subject::Shard(act) => shards::run(&client, act, args.output).await,
        Subject::Region(act) => shards::run_region(&client, act, args.output).await,
        // Above, before anybody was to be asked.
        Subject::Recover(_) => Ok(()),
    }
}

/// A bar on standard error, for work of a known size.
fn bar(length: u64, what: &'static str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{bar:40} {human_pos} of {human_len} {msg}, {per_sec}, {eta} left");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.with_message(what)
}

/// A count on standard error, for work of a size that nobody knows.
pub(crate) fn spinner(what: &'static str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{spinner} {human_pos} {msg}, {per_sec}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
    bar.with_message(what)
}
