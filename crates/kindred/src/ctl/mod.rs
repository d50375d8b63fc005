//! `kindred ctl`: operator commands, authenticated by the client certificate.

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

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: Nodes,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(subcommand)]
    subject: Subject,
}

#[derive(Debug, clap::Subcommand)]
enum Subject {
    /// Inspect or manage an account.
    Account(account::Args),
    /// Export all accounts to a file.
    Export(export::Args),
    /// Import accounts from an export file.
    ///
    /// Existing accounts are left unchanged. Run the command again to resume an interrupted import.
    Import(import::Args),
    /// Find idle sessions; with --apply, warn their owners and eventually end them.
    Idle(idle::Args),
    /// List, rotate or retire the regions' token and ticket keys.
    #[command(subcommand)]
    Keys(keys::Act),
    /// List, drain or decommission nodes.
    #[command(subcommand)]
    Node(nodes::Act),
    /// List, move, split or merge shards, or transfer their leadership.
    #[command(subcommand)]
    Shard(shards::Act),
    /// Show or set each region's replica placement policy.
    #[command(subcommand)]
    Region(shards::RegionAct),
    /// Same as `kindred recover`: works offline on the data directory of a stopped node.
    Recover(crate::recover::What),
}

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
        // Handled above, before connecting.
        Subject::Recover(_) => Ok(()),
    }
}

/// Returns a progress bar on standard error.
fn bar(length: u64, what: &'static str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(Some(length), ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{bar:40} {human_pos} of {human_len} {msg}, {per_sec}, {eta} left");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    bar.with_message(what)
}

/// Returns a progress counter on standard error, for work of unknown size.
pub(crate) fn spinner(what: &'static str) -> ProgressBar {
    let bar = ProgressBar::with_draw_target(None, ProgressDrawTarget::stderr());
    let style = ProgressStyle::with_template("{spinner} {human_pos} {msg}, {per_sec}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()));
    bar.with_message(what)
}
