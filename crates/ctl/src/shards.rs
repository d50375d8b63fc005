//! `kindred ctl shard` and `kindred ctl region`: shard placement, splits and merges.

use std::collections::BTreeSet;
use std::time::Duration;

use kindred_client::Client;
use kindred_connect::RpcContext as _;
use kindred_core::limits::LEARNERS_MAX;
use kindred_process::output::{self, Exit, Output, table};
use kindred_reports::records::json_list;
use kindred_reports::topology::balance::{is_queued, pending_move};
use kindred_reports::topology::{
    Tolerance, has_leader, join_names, lag, members, pending_change, progress, quorum, region_or_kind, region_progress,
    shard_kind, size, transfer_json, voters,
};
use kindred_wire::pb::admin::v1::{
    GetTopologyReply, MemberStanding, NodeState, RegionStanding, ShardAssignment, ShardStanding, Survival,
};
use serde_json::{Value, json};

use super::nodes::{ClusterStatus, WaitArgs, or_dash, topology};
use super::status::is_unavailable;

const BUSY_RETRY_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List the shards: size, leader, members, quorum, lag, fault tolerance and pending changes.
    ///
    /// In JSON, `kind` is `metadata`, `directory` or `accounts`, and `bytes` is 0 until it is measured. `heard` means
    /// that a member is reachable, and `behind` is its lag in entries. `wanted` has the desired voters, and `placed`
    /// those that an operator chose. `founding` means that the new shard of a split is still being created.
    /// `assignment` is null for a shard that is on every node.
    List,
    /// Choose a shard's voters manually. This overrides the region's policy.
    Move {
        /// Shard id.
        shard: u32,
        /// Nodes that should be voters, comma-separated. The cluster adds more if these are too few.
        #[arg(long, value_name = "NODES", value_delimiter = ',', required_unless_present = "auto")]
        to: Vec<String>,
        /// Return to automatic placement.
        #[arg(long, conflicts_with = "to")]
        auto: bool,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
    /// Split a shard online: move half of its slots (hash partitions) to a new shard.
    ///
    /// Splitting the metadata shard moves the whole account directory to a new shard.
    Split {
        /// Shard id.
        shard: u32,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
    /// Merge two shards online: move all slots (hash partitions) of one to another of the same region.
    ///
    /// Directory shards merge with each other. The empty shard is removed once its revocations and events expire.
    Merge {
        /// Id of the source shard.
        shard: u32,
        /// Id of the destination shard.
        #[arg(long, value_name = "SHARD", value_parser = clap::value_parser!(u32).range(1..))]
        into: u32,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
    /// Abort the split or merge in progress. No account is lost.
    Abort {
        #[command(flatten)]
        wait_args: WaitArgs,
    },
    /// Transfer a shard's leadership to another voter.
    TransferLeader {
        /// Shard id.
        shard: u32,
        /// New leader: a voter that has the region's keys, in the shard's home region if a voter is there.
        #[arg(long, value_name = "NODE")]
        to: String,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum RegionCommand {
    /// List the regions: their placement policy and the failures that their shards can survive now.
    ///
    /// In JSON, `learners` is null for the default.
    List,
    /// Add a region with its shards and keys, and wait until it serves. Safe to repeat.
    ///
    /// The nodes' key file needs a key for the region, or one for `*`. The region needs no node of its own yet. It can
    /// never be renamed or removed.
    Add {
        /// Region name.
        region: String,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
    /// Change a region's placement policy.
    Set {
        /// Region name.
        region: String,
        /// Failure domain whose loss the shards must survive. Unchanged if omitted.
        #[arg(long, value_enum)]
        survives: Option<FailureDomain>,
        /// Voters per shard: 1, 3 or 5. With 1, a shard tolerates no failure. Unchanged if omitted.
        #[arg(long)]
        voters: Option<u32>,
        /// Non-voting replicas per shard: 0 to 8, or `default` for one in each region without a voter. Unchanged if
        /// omitted.
        #[arg(long, value_name = "COUNT", value_parser = parse_learners)]
        learners: Option<Learners>,
        /// Keep every replica of the region's shards in the region. Its accounts are then unavailable while the region
        /// is. Unchanged if omitted.
        #[arg(long, value_name = "true|false", hide_possible_values = true)]
        confined: Option<bool>,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
}

/// A number of learners, or `None` for the default.
#[derive(Debug, Clone, Copy)]
pub(super) struct Learners(Option<u32>);

fn parse_learners(text: &str) -> Result<Learners, String> {
    match text.parse::<u8>() {
        Ok(count) if count <= LEARNERS_MAX => Ok(Learners(Some(count.into()))),
        _ if text == "default" => Ok(Learners(None)),
        _ => Err(format!("expected 0 to {LEARNERS_MAX}, or `default`")),
    }
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum FailureDomain {
    /// Spread voters over as many regions as possible.
    Region,
    /// Keep voters in the home region, spread over its zones.
    Zone,
}

pub(super) async fn run(client: &Client, command: Command, output: Output) -> anyhow::Result<()> {
    let (shard, topology) = match command {
        Command::List => return list(&ClusterStatus::get(client).await?.topology, |_| true, output),
        Command::Split { shard, wait_args } => return move_slots(client, shard, None, wait_args, output).await,
        Command::Merge { shard, into, wait_args } => {
            return move_slots(client, shard, Some(into), wait_args, output).await;
        }
        Command::Abort { wait_args } => return abort(client, wait_args, output).await,
        Command::Move { shard, to, wait_args, .. } => {
            client.move_shard(shard, &to).await.rpc_context("move")?;
            let after = wait_args.wait(client, |now| remaining_work(now, |known| known.shard == shard)).await?;
            if let Some(warning) = unmet_placement(&after, shard) {
                eprintln!("{warning}");
            }
            (shard, after)
        }
        Command::TransferLeader { shard, to } => {
            client.transfer_leader(shard, &to).await.rpc_context("transfer-leader")?;
            (shard, topology(client).await?)
        }
    };
    list(&topology, |known| known.shard == shard, output)
}

async fn move_slots(
    client: &Client,
    shard: u32,
    into: Option<u32>,
    wait_args: WaitArgs,
    output: Output,
) -> anyhow::Result<()> {
    let before = topology(client).await?;
    let started = client.move_slots(shard, into, before.map_epoch).await;
    started.rpc_context(if into.is_some() { "merge" } else { "split" })?;
    let after =
        wait_args.wait(client, |now| now.transfer.filter(|transfer| transfer.from == shard).map(progress)).await?;
    let region = before.shards.iter().find(|known| known.shard == shard).map(|known| &known.region);
    list(&after, |known| Some(&known.region) == region, output)
}

async fn abort(client: &Client, wait_args: WaitArgs, output: Output) -> anyhow::Result<()> {
    let before = topology(client).await?;
    let Some(aborted) = before.transfer else {
        return Err(Exit::refused("abort: no split or merge is in progress"));
    };
    client.abort_slot_transfer(before.map_epoch).await.rpc_context("abort")?;
    let remaining = |now: &GetTopologyReply| {
        let transfer = now.transfer.filter(|transfer| (transfer.from, transfer.to) == (aborted.from, aborted.to))?;
        Some(format!("aborting the transfer from shard {} to shard {}", transfer.from, transfer.to))
    };
    let after = wait_args.wait(client, remaining).await?;
    list(&after, |known| [aborted.from, aborted.to].contains(&known.shard), output)
}

pub(super) async fn run_region(client: &Client, command: RegionCommand, output: Output) -> anyhow::Result<()> {
    if let RegionCommand::Add { region, wait_args } = &command {
        return add_region(client, region, *wait_args, output).await;
    }
    let RegionCommand::Set { region, survives, voters, learners, confined, wait_args } = command else {
        return list_regions(&ClusterStatus::get(client).await?.topology, |_| true, output);
    };
    let before = topology(client).await?;
    let Some(known) = before.regions.iter().find(|known| known.region == region) else {
        let valid = kindred_wire::expected::one_of(before.regions.iter().map(|known| &known.region));
        return Err(Exit::usage(format!("unknown region `{region}`; expected {valid}")));
    };
    let survives = match survives {
        Some(FailureDomain::Region) => Survival::Region,
        Some(FailureDomain::Zone) => Survival::Zone,
        None => known.survives(),
    };
    let wanted = RegionStanding {
        region: region.clone(),
        survives: survives.into(),
        voters: voters.unwrap_or(known.voters),
        learners: learners.map_or(known.learners, |learners| learners.0),
        is_confined: confined.unwrap_or(known.is_confined),
    };
    set_policies(client, known, &wanted).await?;
    let nodes = before.nodes.iter().filter(|node| node.state() == NodeState::Active).count();
    if wanted.voters == 1 && known.voters > 1 && nodes > 1 {
        eprintln!(
            "warning: the cluster has {nodes} nodes, but with one voter the failure of a single node stops the shards \
             of {region}, and can lose their latest writes. Set --voters 3 on three or more nodes."
        );
    }
    // Also wait for the shards without a region, which have as many voters as the largest shard.
    let is_selected = |shard: &ShardStanding| shard.region == region || shard.region.is_empty();
    let after = wait_args.wait(client, |topology| remaining_work(topology, is_selected)).await?;
    list_regions(&after, |known| known.region == region, output)
}

async fn add_region(client: &Client, region: &str, wait_args: WaitArgs, output: Output) -> anyhow::Result<()> {
    // The shard map has one change at a time, and the cluster starts splits by itself.
    let other_change = |now: &GetTopologyReply| now.transfer.map(progress).or_else(|| region_progress(now));
    while let Err(error) = client.add_region(region).await.rpc_context("add") {
        if !is_unavailable(&error) || other_change(&wait_args.wait(client, other_change).await?).is_some() {
            return Err(error);
        }
        eprintln!("{error:#}");
        tokio::time::sleep(BUSY_RETRY_INTERVAL).await;
    }
    let remaining = |now: &GetTopologyReply| {
        let serves = now.regions.iter().any(|known| known.region == region);
        (!serves).then(|| region_progress(now).unwrap_or_else(|| format!("adding region {region}")))
    };
    list_regions(&wait_args.wait(client, remaining).await?, |known| known.region == region, output)
}

/// Changes the voter policy and the replica policy, which are separate calls.
async fn set_policies(client: &Client, known: &RegionStanding, wanted: &RegionStanding) -> anyhow::Result<()> {
    let set_voters = || client.set_region_policy(&wanted.region, wanted.survives(), wanted.voters);
    let set_replicas = || client.set_replica_policy(&wanted.region, wanted.learners, wanted.is_confined);
    if (known.learners, known.is_confined) == (wanted.learners, wanted.is_confined) {
        return set_voters().await.rpc_context("set");
    }
    if (known.survives, known.voters) == (wanted.survives, wanted.voters) {
        return set_replicas().await.rpc_context("set");
    }
    // A confined region needs a node for each voter, so voters are lowered before confining and raised after it ends.
    if wanted.is_confined && wanted.voters < known.voters {
        set_voters().await.rpc_context("set")?;
        set_replicas().await.rpc_context("set --learners and --confined, after --survives and --voters were applied")
    } else {
        set_replicas().await.rpc_context("set")?;
        set_voters().await.rpc_context("set --survives and --voters, after --learners and --confined were applied")
    }
}

/// Describes what remains until the selected shards match their placement; `None` when done.
fn remaining_work(topology: &GetTopologyReply, is_selected: impl Fn(&ShardStanding) -> bool) -> Option<String> {
    let selected = topology.shards.iter().filter(|shard| is_selected(shard));
    let change = |shard: &ShardStanding| {
        let unseen = || (shard.version < topology.version).then(|| "its leader has not seen the change yet".to_owned());
        let queued = || is_queued(shard, topology).then(|| "waiting for the balancer".to_owned());
        pending_change(shard).or_else(unseen).or_else(queued)
    };
    let mut moving = selected.filter_map(|shard| Some((shard, change(shard)?)));
    let (first, change) = moving.next()?;
    let others = moving.count();
    let more = if others > 0 { format!("; {others} more shards pending") } else { String::new() };
    Some(format!("shard {}: {change}{more}", first.shard))
}

/// Warns if the shard has settled without some of the voters that the operator chose.
fn unmet_placement(topology: &GetTopologyReply, id: u32) -> Option<String> {
    let shard = topology.shards.iter().find(|known| known.shard == id)?;
    let voters = members(shard, true);
    let missing: BTreeSet<_> = shard.placed.iter().map(String::as_str).filter(|node| !voters.contains(node)).collect();
    let is_settled = remaining_work(topology, |known| known.shard == id).is_none();
    (is_settled && !missing.is_empty()).then(|| {
        format!(
            "warning: shard {id} has no voter on {} yet. A node gets its vote once it is reachable, has disk space and \
             fits the region's policy; see `kindred ctl status`.",
            join_names(&missing)
        )
    })
}

fn shard_json(shard: &ShardStanding, tolerance: Tolerance) -> Value {
    let member = |member: &MemberStanding| {
        json!({
            "node": member.node, "votes": member.votes, "heard": member.is_heard, "behind": member.behind,
            "lacks_keys": member.lacks_keys,
        })
    };
    let assignment = |assignment: &ShardAssignment| {
        json!({
            "voters": assignment.voters, "learners": assignment.learners, "joining": assignment.joining,
            "leader": (!assignment.leader.is_empty()).then_some(&assignment.leader),
            "leader_pinned": assignment.is_leader_pinned,
        })
    };
    json!({
        "shard": shard.shard,
        "kind": shard_kind(shard),
        "bytes": shard.bytes,
        "assignment": shard.assignment.as_ref().map(assignment),
        "region": if shard.region.is_empty() { Value::Null } else { json!(shard.region) },
        "leader": if has_leader(shard) { json!(shard.leader) } else { Value::Null },
        "members": json_list(&shard.members, member),
        "wanted": shard.wanted,
        "slots": shard.slots,
        "placed": shard.placed,
        "moves": pending_change(shard),
        "quorum": tolerance.quorum,
        "lag": lag(shard),
        "tolerance": tolerance,
    })
}

fn list(
    topology: &GetTopologyReply,
    is_selected: impl Fn(&ShardStanding) -> bool,
    output: Output,
) -> anyhow::Result<()> {
    let shards = topology.shards.iter().filter(|shard| is_selected(shard));
    if output == Output::Json {
        let transfer = topology.transfer.map(transfer_json);
        let shards: Vec<_> = shards.map(|shard| shard_json(shard, Tolerance::of(shard, topology))).collect();
        return output::json(&json!({ "shards": shards, "map_epoch": topology.map_epoch, "transfer": transfer }));
    }
    let mut rows = table(&[
        "shard",
        "region",
        "slots",
        "size",
        "leader",
        "voters",
        "learners",
        "quorum",
        "lag",
        "survives loss of",
        "placement",
        "pending",
    ]);
    for shard in shards {
        rows.add_row([
            shard.shard.to_string(),
            region_or_kind(shard).to_owned(),
            if shard.region.is_empty() && shard.slots == 0 { "-".to_owned() } else { shard.slots.to_string() },
            size(shard.bytes),
            or_dash(&shard.leader),
            voters(shard),
            join_names(&members(shard, false)),
            quorum(shard),
            lag(shard).map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            Tolerance::of(shard, topology).to_string(),
            placement(shard),
            pending_move(shard).unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    println!("{rows}");
    if let Some(transfer) = topology.transfer {
        println!("{}", progress(transfer));
    }
    Ok(())
}

fn placement(shard: &ShardStanding) -> String {
    let voters = if shard.placed.is_empty() { "policy" } else { "manual" };
    let is_pinned = shard.assignment.as_ref().is_some_and(|assignment| assignment.is_leader_pinned);
    format!("{voters}{}", if is_pinned { ", leader pinned" } else { "" })
}

fn list_regions(
    topology: &GetTopologyReply,
    is_selected: impl Fn(&RegionStanding) -> bool,
    output: Output,
) -> anyhow::Result<()> {
    let regions = topology.regions.iter().filter(|region| is_selected(region)).map(|region| {
        let shards = topology.shards.iter().filter(|shard| shard.region == region.region);
        let tolerance = shards.map(|shard| Tolerance::of(shard, topology)).reduce(Tolerance::and);
        (region, if region.survives() == Survival::Zone { "zone" } else { "region" }, tolerance)
    });
    if output == Output::Json {
        let regions = regions.map(|(region, goal, tolerance)| {
            json!({
                "region": region.region, "survives": goal, "voters": region.voters, "tolerance": tolerance,
                "learners": region.learners, "confined": region.is_confined,
            })
        });
        return output::json(&json!({ "regions": regions.collect::<Vec<_>>() }));
    }
    let mut rows = table(&[
        "region",
        "policy: spread over",
        "policy: voters",
        "policy: learners",
        "confined",
        "now survives loss of",
    ]);
    for (region, goal, tolerance) in regions {
        let tolerance = tolerance.map(|tolerance| tolerance.to_string()).unwrap_or_default();
        rows.add_row([
            region.region.clone(),
            format!("{goal}s"),
            region.voters.to_string(),
            region.learners.map_or_else(|| "default".to_owned(), |count| count.to_string()),
            if region.is_confined { "yes" } else { "no" }.to_owned(),
            or_dash(&tolerance),
        ]);
    }
    println!("{rows}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn placement_completes_when_version_and_voters_match() {
        let member =
            |node: &str| MemberStanding { node: node.into(), votes: true, is_heard: true, ..Default::default() };
        let shard = ShardStanding {
            shard: 100,
            leader: "a".into(),
            members: vec![member("a"), member("b")],
            wanted: vec!["b".into(), "a".into()],
            version: 3,
            ..Default::default()
        };
        let mut topology = GetTopologyReply { shards: vec![shard], version: 4, ..Default::default() };
        assert!(remaining_work(&topology, |_| true).unwrap().contains("has not seen the change"));
        topology.version = 3;
        assert_eq!(remaining_work(&topology, |_| true), None);
        assert_eq!(unmet_placement(&topology, 100), None);
        topology.shards[0].placed = vec!["a".into(), "c".into()];
        assert!(unmet_placement(&topology, 100).unwrap().contains("no voter on c yet"));
        topology.shards[0].wanted[0] = "c".into();
        assert_eq!(unmet_placement(&topology, 100), None);
        assert_eq!(remaining_work(&topology, |_| true).unwrap(), "shard 100: changing voters to a, c");
        assert_eq!(remaining_work(&topology, |shard| shard.shard == 1), None);
        topology.shards[0].members[0].lacks_keys = true;
        assert_eq!(voters(&topology.shards[0]), "a (no keys), b");
    }
}
