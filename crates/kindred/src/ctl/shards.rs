//! `kindred ctl shard` and `kindred ctl region`: shard placement, splits and merges.

use std::collections::BTreeSet;

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, table};
use kindred_client::Client;
use kindred_wire::pb::admin::v1::{GetTopologyReply, RegionStanding, ShardStanding, SlotTransfer, Survival};
use serde_json::{Value, json};

use super::nodes::{Patience, is_told, topology};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Act {
    /// List all shards with their leader, voters, learners and pending changes.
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
        patience: Patience,
    },
    /// Move half of a shard's slots to a new shard, online.
    Split {
        /// Shard id.
        shard: u32,
        #[command(flatten)]
        patience: Patience,
    },
    /// Move all of a shard's slots to another shard of the same region, online.
    ///
    /// The empty shard is removed automatically two days later.
    Merge {
        /// Id of the source shard.
        shard: u32,
        /// Id of the destination shard.
        #[arg(long, value_name = "SHARD", value_parser = clap::value_parser!(u32).range(1..))]
        into: u32,
        #[command(flatten)]
        patience: Patience,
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
pub(super) enum RegionAct {
    /// List all regions with their placement policy.
    List,
    /// Change a region's placement policy.
    Set {
        /// Region name.
        region: String,
        /// Failure domain whose loss the shards must survive. Unchanged if omitted.
        #[arg(long, value_enum)]
        survives: Option<Loss>,
        /// Voters per shard, 3 or 5. Unchanged if omitted.
        #[arg(long)]
        voters: Option<u32>,
        #[command(flatten)]
        patience: Patience,
    },
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum Loss {
    /// Spread voters over as many regions as possible.
    Region,
    /// Keep voters in the home region, spread over its zones.
    Zone,
}

pub(super) async fn run(client: &Client, act: Act, output: Output) -> anyhow::Result<()> {
    let (shard, topology) = match act {
        Act::List => return list(&topology(client).await?, |_| true, output),
        Act::Split { shard, patience } => return move_slots(client, (shard, None), patience, output).await,
        Act::Merge { shard, into, patience } => return move_slots(client, (shard, Some(into)), patience, output).await,
        Act::Move { shard, to, patience, .. } => {
            client.move_shard(shard, &to).await.map_err(|error| failed("move", &error))?;
            (shard, patience.wait(client, |topology| left(topology, |known| known.shard == shard)).await?)
        }
        Act::TransferLeader { shard, to } => {
            client.transfer_leader(shard, &to).await.map_err(|error| failed("transfer-leader", &error))?;
            (shard, topology(client).await?)
        }
    };
    list(&topology, |known| known.shard == shard, output)
}

async fn move_slots(
    client: &Client,
    (shard, into): (u32, Option<u32>),
    patience: Patience,
    output: Output,
) -> anyhow::Result<()> {
    let before = topology(client).await?;
    let begun = client.move_slots(shard, into, before.map_epoch).await;
    begun.map_err(|error| failed(if into.is_some() { "merge" } else { "split" }, &error))?;
    let after =
        patience.wait(client, |now| now.transfer.filter(|transfer| transfer.from == shard).map(progress)).await?;
    let region = before.shards.iter().find(|known| known.shard == shard).map(|known| &known.region);
    list(&after, |known| Some(&known.region) == region, output)
}

fn progress(SlotTransfer { from, to, slots, moved, is_founding }: SlotTransfer) -> String {
    if is_founding {
        format!("shard {to} was created and is waiting for as many voters as shard {from} has")
    } else if moved < slots {
        format!("moved {moved} of {slots} slots from shard {from} to shard {to}")
    } else {
        format!("shard {to} has all {slots} slots; shard {from} deletes its copy once every node has seen the change")
    }
}

pub(super) async fn run_region(client: &Client, act: RegionAct, output: Output) -> anyhow::Result<()> {
    let before = topology(client).await?;
    let RegionAct::Set { region, survives, voters, patience } = act else {
        return list_regions(&before.regions, output);
    };
    let Some(known) = before.regions.iter().find(|known| known.region == region) else {
        let message = format!("unknown region `{region}`; see `kindred ctl region list`");
        return Err(Exit::error(exit::USAGE, message));
    };
    let survives = match survives {
        Some(Loss::Region) => Survival::Region,
        Some(Loss::Zone) => Survival::Zone,
        None => known.survives(),
    };
    let set = client.set_region_policy(&region, survives, voters.unwrap_or(known.voters)).await;
    set.map_err(|error| failed("set", &error))?;
    // Also wait for the directory shard, which has as many voters as the largest shard.
    let is_meant = |shard: &ShardStanding| shard.region == region || shard.region.is_empty();
    let after = patience.wait(client, |topology| left(topology, is_meant)).await?;
    let now: Vec<_> = after.regions.into_iter().filter(|known| known.region == region).collect();
    list_regions(&now, output)
}

/// Describes what remains until the selected shards match their placement; `None` when done.
fn left(topology: &GetTopologyReply, is_meant: impl Fn(&ShardStanding) -> bool) -> Option<String> {
    let meant = topology.shards.iter().filter(|shard| is_meant(shard));
    let moving = |shard: &&ShardStanding| shard.version < topology.version || what_moves(shard).is_some();
    let mut moving = meant.filter(moving);
    let first = moving.next()?;
    let what = what_moves(first).unwrap_or_else(|| "its leader has not seen the change yet".to_owned());
    let others = moving.count();
    let more = if others > 0 { format!("; {others} more shards pending") } else { String::new() };
    Some(format!("shard {}: {what}{more}", first.shard))
}

/// Returns the voters if `votes` is true, otherwise the learners.
fn members(shard: &ShardStanding, votes: bool) -> BTreeSet<&str> {
    shard.members.iter().filter(|member| member.votes == votes).map(|member| member.node.as_str()).collect()
}

/// Describes why the shard does not match its placement, if it does not.
fn what_moves(shard: &ShardStanding) -> Option<String> {
    let wanted: BTreeSet<_> = shard.wanted.iter().map(String::as_str).collect();
    if !is_told(shard) {
        Some("no known leader".to_owned())
    } else if !shard.waits.is_empty() {
        Some(shard.waits.clone())
    } else if members(shard, true) != wanted {
        Some(format!("changing voters to {}", joined(&wanted)))
    } else {
        None
    }
}

fn joined(names: &BTreeSet<&str>) -> String {
    if names.is_empty() { "-".to_owned() } else { names.iter().copied().collect::<Vec<_>>().join(", ") }
}

/// Lists the voters, marking those that cannot lead because they lack the region's keys.
fn voters(shard: &ShardStanding) -> String {
    let told = shard.members.iter().filter(|member| member.votes).map(|member| match member.lacks_keys {
        true => format!("{} (no keys)", member.node),
        false => member.node.clone(),
    });
    let told: BTreeSet<_> = told.collect();
    joined(&told.iter().map(String::as_str).collect())
}

fn shard_json(shard: &ShardStanding) -> Value {
    let member = |member: &kindred_wire::pb::admin::v1::MemberStanding| json!({ "node": member.node, "votes": member.votes, "heard": member.is_heard, "behind": member.behind, "lacks_keys": member.lacks_keys });
    json!({
        "shard": shard.shard,
        "region": if shard.region.is_empty() { Value::Null } else { json!(shard.region) },
        "leader": if is_told(shard) { json!(shard.leader) } else { Value::Null },
        "members": shard.members.iter().map(member).collect::<Vec<_>>(),
        "wanted": shard.wanted,
        "slots": shard.slots,
        "placed": shard.placed,
        "moves": what_moves(shard),
    })
}

fn list(topology: &GetTopologyReply, is_meant: impl Fn(&ShardStanding) -> bool, output: Output) -> anyhow::Result<()> {
    let shards = topology.shards.iter().filter(|shard| is_meant(shard));
    if output == Output::Json {
        let transfer = topology.transfer.map(|SlotTransfer { from, to, slots, moved, is_founding }| {
            json!({ "from": from, "to": to, "slots": slots, "moved": moved, "founding": is_founding })
        });
        let shards: Vec<_> = shards.map(shard_json).collect();
        return output::json(&json!({ "shards": shards, "map_epoch": topology.map_epoch, "transfer": transfer }));
    }
    let mut shown = table(&["shard", "region", "slots", "leader", "voters", "learners", "placement", "pending"]);
    for shard in shards {
        shown.add_row([
            shard.shard.to_string(),
            if shard.region.is_empty() { "directory".to_owned() } else { shard.region.clone() },
            if shard.region.is_empty() { "-".to_owned() } else { shard.slots.to_string() },
            if is_told(shard) { shard.leader.clone() } else { "-".to_owned() },
            voters(shard),
            joined(&members(shard, false)),
            if shard.placed.is_empty() { "policy" } else { "manual" }.to_owned(),
            what_moves(shard).unwrap_or_else(|| "-".to_owned()),
        ]);
    }
    println!("{shown}");
    if let Some(transfer) = topology.transfer {
        println!("{}", progress(transfer));
    }
    Ok(())
}

fn list_regions(regions: &[RegionStanding], output: Output) -> anyhow::Result<()> {
    let survives = |region: &RegionStanding| if region.survives() == Survival::Zone { "zone" } else { "region" };
    if output == Output::Json {
        let told = |region: &RegionStanding| json!({ "region": region.region, "survives": survives(region), "voters": region.voters });
        return output::json(&json!({ "regions": regions.iter().map(told).collect::<Vec<_>>() }));
    }
    let mut shown = table(&["region", "survives loss of", "voters per shard"]);
    for region in regions {
        shown.add_row([region.region.clone(), survives(region).to_owned(), region.voters.to_string()]);
    }
    println!("{shown}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use kindred_wire::pb::admin::v1::MemberStanding;

    use super::*;

    #[test]
    fn a_shard_is_done_once_its_leader_knows_and_those_vote_who_should() {
        let member = |node: &str| MemberStanding { node: node.into(), votes: true, ..Default::default() };
        let shard = ShardStanding {
            shard: 100,
            leader: "a".into(),
            members: vec![member("a"), member("b")],
            wanted: vec!["b".into(), "a".into()],
            version: 3,
            ..Default::default()
        };
        let mut topology = GetTopologyReply { shards: vec![shard], version: 4, ..Default::default() };
        assert!(left(&topology, |_| true).unwrap().contains("has not seen the change"));
        topology.version = 3;
        assert_eq!(left(&topology, |_| true), None);
        topology.shards[0].wanted[0] = "c".into();
        assert_eq!(left(&topology, |_| true).unwrap(), "shard 100: changing voters to a, c");
        assert_eq!(left(&topology, |shard| shard.shard == 1), None);
        topology.shards[0].members[0].lacks_keys = true;
        assert_eq!(voters(&topology.shards[0]), "a (no keys), b");
    }
}
