//! `kindred ctl`: operator commands, authenticated by the client certificate.

pub mod account;
mod account_list;
mod account_migration;
#[cfg(test)]
mod backend_parity;
pub mod backup;
mod certificate;
mod console;
pub mod disaster_recovery;
mod events;
mod export;
mod file;
mod former_cluster;
#[cfg(test)]
mod fuzz;
mod idle;
mod import;
mod incident;
mod incident_report;
mod init;
mod keys;
mod legacy;
mod nodes;
mod observe;
mod pairing_health;
mod pairings;
mod period;
mod rollout;
mod scale;
mod settings;
mod shards;
mod sign_outs;
mod status;
mod timeline;
mod upgrade;
mod webhook;

use kindred_connect::ClusterArgs;
use kindred_process::output::Output;
use kindred_wire::caller::Role;

#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    nodes: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t, global = true)]
    output: Output,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Form a new cluster from empty nodes.
    ///
    /// Pass the address of the first node in cluster.peers. The command waits until every node in that list is
    /// reachable and empty, for 5 minutes unless --timeout is given. If a cluster exists, it changes nothing.
    Init,
    /// Show the cluster's health on one screen. Each problem comes with its next step.
    ///
    /// Exits with 0 if the cluster is healthy: every shard has all its voters, and every active node is reachable and
    /// caught up. Exits with 1 if it is degraded or unhealthy, and with 4 if no node answers.
    ///
    /// The cluster is unhealthy if a shard cannot serve. A voter is caught up if it is at most 64 entries behind.
    /// Without a quorum, the command shows the last state that a node knows, and `stale` is true.
    ///
    /// JSON has `status`, `problems`, `notices`, `stale`, `nodes`, `shards`, `tolerance`, `balance`, `transfer`,
    /// `differing_settings`, `upgrade`, `linking`, `anomalies`, `faults` and `gateways`. Each problem or notice has
    /// `kind`, `level`, `message`, `next_step`, `nodes` and `shards`.
    ///
    /// The kinds of level `unhealthy` are no_quorum, leader_lacks_keys, no_members and stale. Those of `degraded` are
    /// node_unreachable, node_catching_up, nodes_missing, voters_missing, membership_changing, node_leaving, forming,
    /// short_of_disk and settings_differ. A healthy cluster can have the notices node_drained, node_crash_looping,
    /// zone_loss_not_survived, region_loss_not_survived, timings_differ, upgrade_pending, rebalancing, resharding,
    /// region_adding, incident_open, rollout_halted, clocks_differ, gateway_missing, gateway_silent, gateways_differ,
    /// gateway_name_shared, gateway_certificate, gateway_clock, users_unknown, fault_open and users_affected. The last
    /// two report an open fault that may affect users, and one that does. Every notice leaves the exit code 0.
    ///
    /// In `balance`, `partial` means that some shard is not on every node, and `balanced` that nothing is moving or
    /// planned. `moves` has the shards being copied, and `planned` those that are next. `transfer` is the split or
    /// merge in progress, or null.
    Status(status::Args),
    /// List accounts, or inspect or manage one.
    ///
    /// An account id is its own text, or 0x and its bytes in hexadecimal. Commands print the hexadecimal form if the
    /// text would be misread, so every printed id can be passed back. To address an account whose id is `list`, name a
    /// command after it: `ctl account list show`.
    Account(account::Args),
    /// Serve the read-only web console on loopback. The command prints its URL.
    ///
    /// Pass several nodes in --address, so that the pages keep working while one is down.
    Console(console::Args),
    /// Show what is wrong, for whom and since when, and the next step.
    ///
    /// The share of users who succeeded follows, over time, by step and by group. The command exits with 0 however
    /// unhealthy the service is. JSON output is the snapshot that `ctl diagnose --snapshot` reads.
    Health(pairing_health::health::Args),
    /// Find the most likely cause of a client's failure. It asks the cluster, or works offline from a saved snapshot.
    Diagnose(pairing_health::diagnose::Args),
    /// Find a pairing without its account: by the code on the user's screen, or by when a scan was refused.
    ///
    /// It shows up to 16 pairings. Each node keeps its refusals for 48 hours.
    Pairings(pairings::Args),
    /// List the sessions that ended in a period, and their accounts. The default is the last hour.
    ///
    /// It reads every account, so it needs a quorum in every shard. Sign-outs are known for 90 days, but
    /// not those of a deleted account, which `ctl health` counts. In JSON,
    /// `sign_outs` has the first 100,000 that were found, `omitted` counts the others, and `skipped` the accounts that
    /// are too large or unreadable.
    SignOuts(sign_outs::Args),
    /// Save, list, verify or restore encrypted backups of the whole cluster.
    #[command(subcommand)]
    Backup(backup::Command),
    /// Export all accounts to a file.
    ///
    /// In JSON, `setting` is the setting with which a new cluster takes this one's id.
    Export(export::Args),
    /// Import accounts from an export file.
    ///
    /// Existing accounts are left unchanged. Run the command again to resume an interrupted import.
    ///
    /// In JSON, `again` counts the accounts that an earlier attempt had imported, and `deleted` the deleted ones, which
    /// `accounts` and `done` include. `missing_setting` is the setting that this cluster would need for devices to
    /// accept it, or null.
    Import(import::Args),
    /// Find, warn and eventually end idle sessions.
    ///
    /// Without --apply, it only lists them. In JSON, `omitted` counts idle sessions beyond the 100,000 of one run,
    /// `done.paused` those left alone because of an incident, and `skipped` the accounts that are too large or
    /// unreadable.
    Idle(idle::Args),
    /// Roll out a new linking policy in stages, or roll one back.
    #[command(subcommand)]
    Rollout(rollout::Command),
    /// Open, close or list incidents, or write the report on one.
    #[command(subcommand)]
    Incident(incident::Command),
    /// Print the events of all accounts as lines of JSON, until interrupted.
    ///
    /// The lines are those of the backend API's /v1/events. A `checkpoint` line follows the first read and each
    /// later batch of events. Its `cursor` resumes the stream there.
    Events(events::Args),
    /// List the webhook endpoints, inspect the events that they refused, or send events again.
    #[command(subcommand)]
    Webhook(webhook::Command),
    /// List, rotate or retire the regions' token and ticket keys.
    #[command(subcommand)]
    Keys(keys::Command),
    /// Refuse a lost or stolen certificate, allow it again, or list the refused ones.
    #[command(subcommand)]
    Certificate(certificate::Command),
    /// List, drain, decommission or scale nodes.
    #[command(subcommand)]
    Node(nodes::Command),
    /// List, move, split or merge shards, or transfer their leadership.
    #[command(subcommand)]
    Shard(shards::Command),
    /// Add a region, or show or set each region's replica placement policy.
    #[command(subcommand)]
    Region(shards::RegionCommand),
    /// Show or change the settings that all nodes must share.
    #[command(subcommand)]
    Setting(settings::Command),
    /// Show the progress of an upgrade, or finalize it.
    #[command(subcommand)]
    Upgrade(upgrade::Command),
    /// Same as `kindred recover`: works offline on the data directory of a stopped node.
    Recover(disaster_recovery::DisasterRecoveryArgs),
}

/// Parses a command line that starts with `ctl`.
fn parse(words: impl IntoIterator<Item: Into<std::ffi::OsString> + Clone>) -> Result<clap::ArgMatches, clap::Error> {
    <Args as clap::Args>::augment_args(clap::Command::new("ctl")).try_get_matches_from(words)
}

pub fn run(args: Args) -> anyhow::Result<()> {
    kindred_process::runtime(1)?.block_on(run_in_time(args))
}

async fn run_in_time(args: Args) -> anyhow::Result<()> {
    match &args.command {
        // The console and the events run until they are stopped, and a recovery works offline.
        Command::Console(_) | Command::Events(_) | Command::Recover(_) => dispatch(args).await,
        Command::Init => init::run(&args.nodes, args.output).await,
        _ => args.nodes.clone().within_timeout(dispatch(args)).await,
    }
}

async fn dispatch(args: Args) -> anyhow::Result<()> {
    if let Command::Recover(recovery) = &args.command {
        return disaster_recovery::recover(recovery, args.output);
    }
    if let Command::Diagnose(diagnose) = &args.command {
        return pairing_health::diagnose::run(&args.nodes, diagnose, args.output).await;
    }
    if let Command::Backup(command) = args.command {
        return backup::run(&args.nodes, command, args.output).await;
    }
    let client = args.nodes.client_as(Role::Operator)?;
    match args.command {
        Command::Status(status) => status::run(&args.nodes, &status, args.output).await,
        Command::Account(account) => account::run(&client, account, args.output).await,
        Command::Console(console) => console::run(&args.nodes, &console, args.output).await,
        Command::Health(health) => pairing_health::health::run(&client, &health, args.output).await,
        Command::Pairings(search) => pairings::find(&client, search, args.output).await,
        Command::SignOuts(sign_outs) => sign_outs::run(&client, &sign_outs, args.output).await,
        Command::Export(export) => export::run(&client, &export, args.output).await,
        Command::Import(import) => import::run(&client, &import, args.output).await,
        Command::Idle(idle) => idle::run(&client, &idle, args.output).await,
        Command::Rollout(command) => rollout::run(&client, command, args.output).await,
        Command::Incident(command) => incident::run(&client, command, args.output).await,
        Command::Events(events) => events::run(&client, events).await,
        Command::Webhook(command) => webhook::run(&client, command, args.output).await,
        Command::Keys(command) => keys::run(&client, command, args.output).await,
        Command::Certificate(command) => certificate::run(&client, command, args.output).await,
        Command::Node(command) => nodes::run(&args.nodes, &client, command, args.output).await,
        Command::Shard(command) => shards::run(&client, command, args.output).await,
        Command::Region(command) => shards::run_region(&client, command, args.output).await,
        Command::Setting(command) => settings::run(&client, command, args.output).await,
        Command::Upgrade(command) => upgrade::run(&client, command, args.output).await,
        // Handled above.
        Command::Backup(_) | Command::Diagnose(_) | Command::Init | Command::Recover(_) => Ok(()),
    }
}
