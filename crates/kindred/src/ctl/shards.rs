//! `kindred ctl shard` and `kindred ctl region`: shard placement, splits and merges.

use kindred_cli::connect::RpcContext as _;
use kindred_cli::output::{self, Exit, Output, table};
use kindred_cli::records::json_list;
use kindred_cli::topology::{
    Tolerance, has_leader, join_names, lag, members, pending_change, progress, quorum, voters,
};
use kindred_client::Client;
use kindred_wire::pb::admin::v1::{
    GetTopologyReply, MemberStanding, RegionStanding, ShardStanding, SlotTransfer, Survival,
};
use serde_json::{Value, json};

use super::nodes::{ClusterStatus, WaitArgs, or_dash, topology};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Command {
    /// List all shards with their leader, members, quorum, lag, fault tolerance and pending changes.
    List,
    /// Choose a shard's voters manually, overriding the region's policy.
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
    /// Move half of a shard's slots (hash partitions) to a new shard, online.
    Split {
        /// Shard id.
        shard: u32,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
    /// Move all of a shard's slots (hash partitions) to another shard of the same region, online.
    ///
    /// The empty shard is removed automatically two days later.
    Merge {
        /// Id of the source shard.
        shard: u32,
        /// Id of the destination shard.
        #[arg(long, value_name = "SHARD", value_parser = clap::value_parser!(u32).range(1..))]
        into: u32,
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
    /// List all regions with their placement policy and the failures that their shards can survive now.
    List,
    /// Change a region's placement policy.
    Set {
        /// Region name.
        region: String,
        /// Failure domain whose loss the shards must survive. Unchanged if omitted.
        #[arg(long, value_enum)]
        survives: Option<FailureDomain>,
        /// Voters per shard, 3 or 5. Unchanged if omitted.
        #[arg(long)]
        voters: Option<u32>,
        #[command(flatten)]
        wait_args: WaitArgs,
    },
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
        Command::Split { shard, wait_args } => return move_slots(client, (shard, None), wait_args, output).await,
        Command::Merge { shard, into, wait_args } => {
            return move_slots(client, (shard, Some(into)), wait_args, output).await;
        }
        Command::Move { shard, to, wait_args, .. } => {
            client.move_shard(shard, &to).await.rpc_context("move")?;
            (shard, wait_args.wait(client, |topology| remaining_work(topology, |known| known.shard == shard)).await?)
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
    (shard, into): (u32, Option<u32>),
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

pub(super) async fn run_region(client: &Client, command: RegionCommand, output: Output) -> anyhow::Result<()> {
    let RegionCommand::Set { region, survives, voters, wait_args } = command else {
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
    let set = client.set_region_policy(&region, survives, voters.unwrap_or(known.voters)).await;
    set.rpc_context("set")?;
    // Also wait for the directory shard, which has as many voters as the largest shard.
    let is_selected = |shard: &ShardStanding| shard.region == region || shard.region.is_empty();
    let after = wait_args.wait(client, |topology| remaining_work(topology, is_selected)).await?;
    list_regions(&after, |known| known.region == region, output)
}

/// Describes what remains until the selected shards match their placement; `None` when done.
fn remaining_work(topology: &GetTopologyReply, is_selected: impl Fn(&ShardStanding) -> bool) -> Option<String> {
    let selected = topology.shards.iter().filter(|shard| is_selected(shard));
    let moving = |shard: &&ShardStanding| shard.version < topology.version || pending_change(shard).is_some();
    let mut moving = selected.filter(moving);
    let first = moving.next()?;
    let change = pending_change(first).unwrap_or_else(|| "its leader has not seen the change yet".to_owned());
    let others = moving.count();
    let more = if others > 0 { format!("; {others} more shards pending") } else { String::new() };
    Some(format!("shard {}: {change}{more}", first.shard))
}

fn shard_json(shard: &ShardStanding, tolerance: Tolerance) -> Value {
    let member = |member: &MemberStanding| {
        json!({
            "node": member.node, "votes": member.votes, "heard": member.is_heard, "behind": member.behind,
            "lacks_keys": member.lacks_keys,
        })
    };
    json!({
        "shard": shard.shard,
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
        let transfer = topology.transfer.map(|SlotTransfer { from, to, slots, moved, is_founding }| {
            json!({ "from": from, "to": to, "slots": slots, "moved": moved, "founding": is_founding })
        });
        let shards: Vec<_> = shards.map(|shard| shard_json(shard, Tolerance::of(shard, topology))).collect();
        return output::json(&json!({ "shards": shards, "map_epoch": topology.map_epoch, "transfer": transfer }));
    }
    let mut rows = table(&[
        "shard",
        "region",
        "slots",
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
            if shard.region.is_empty() { "directory".to_owned() } else { shard.region.clone() },
            if shard.region.is_empty() { "-".to_owned() } else { shard.slots.to_string() },
            or_dash(&shard.leader),
            voters(shard),
            join_names(&members(shard, false)),
            quorum(shard),
            lag(shard).map_or_else(|| "-".to_owned(), |lag| lag.to_string()),
            Tolerance::of(shard, topology).to_string(),
            if shard.placed.is_empty() { "policy" } else { "manual" }.to_owned(),
            pending_change(shard).unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    println!("{rows}");
    if let Some(transfer) = topology.transfer {
        println!("{}", progress(transfer));
    }
    Ok(())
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
            json!({ "region": region.region, "survives": goal, "voters": region.voters, "tolerance": tolerance })
        });
        return output::json(&json!({ "regions": regions.collect::<Vec<_>>() }));
    }
    let mut rows = table(&["region", "policy: spread over", "policy: voters", "now survives loss of"]);
    for (region, goal, tolerance) in regions {
        let tolerance = tolerance.map(|tolerance| tolerance.to_string()).unwrap_or_default();
        rows.add_row([region.region.clone(), format!("{goal}s"), region.voters.to_string(), or_dash(&tolerance)]);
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
        topology.shards[0].wanted[0] = "c".into();
        assert_eq!(remaining_work(&topology, |_| true).unwrap(), "shard 100: changing voters to a, c");
        assert_eq!(remaining_work(&topology, |shard| shard.shard == 1), None);
        topology.shards[0].members[0].lacks_keys = true;
        assert_eq!(voters(&topology.shards[0]), "a (no keys), b");
    }
}
