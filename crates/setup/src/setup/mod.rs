//! `kindred setup`: turns a machine into a deployment, or into a further machine of one (docs/how-to/one-machine.md).
//!
//! [`create`], [`join`] and [`restore`] differ in where the settings and secrets come from. All end in [`install`].

mod create;
mod input;
mod install;
mod join;
mod machines;
mod restore;
mod status;
mod summary;

use kindred_process::output::Output;

use crate::deployment::layout::Layout;

#[derive(clap::Args)]
#[command(args_conflicts_with_subcommands = true)]
pub struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    layout: Layout,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(flatten)]
    create: create::CreateArgs,
}

#[derive(clap::Subcommand)]
enum Command {
    /// Check that users can sign in, and check the services, the cluster, the backups and the settings.
    ///
    /// The exit code is 1 if a check fails. JSON output has `ok`, `machines`, and `checks` with `name`, `ok` and
    /// `detail`.
    Status(status::Args),
    /// Save and verify a backup now.
    Backup,
    /// Print the command with which one new machine can join.
    Invite(machines::InviteArgs),
    /// Make this machine a member of the cluster that invited it.
    ///
    /// It receives the settings and secrets of the inviting machine. If the command is interrupted, run it again.
    Join(Box<join::Args>),
    /// Remove a lost, stolen or surplus machine, and refuse all its certificates.
    Remove {
        /// The machine's name, as `kindred setup status` prints it.
        machine: String,
    },
    /// Rebuild a lost deployment on this machine, from its recovery file, its newest backup and the log archive.
    ///
    /// Only the writes that had not reached the archive are lost. The command refuses while the deployment still works.
    /// If most machines of the cluster do, use `join` instead. If the command is interrupted, run it again.
    Restore(Box<restore::Args>),
}

pub fn run(args: Args) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(dispatch(args))
}

async fn dispatch(Args { command, layout, output, create }: Args) -> anyhow::Result<()> {
    match command {
        None => create::run(&layout, create, output).await,
        Some(Command::Status(args)) => status::run(&layout, &args, output).await,
        Some(Command::Backup) => status::back_up(&layout, output).await,
        Some(Command::Invite(args)) => machines::invite(&layout, &args, output).await,
        Some(Command::Join(args)) => join::run(&layout, &args, output).await,
        Some(Command::Remove { machine }) => machines::remove(&layout, &machine, output).await,
        Some(Command::Restore(args)) => restore::run(&layout, &args, output).await,
    }
}
