//! `kindred ctl shard` and `kindred ctl region`: which nodes vote in which shard, and why.

use std::collections::BTreeSet;

use kindred_cli::connect::failed;
use kindred_cli::output::{self, Exit, Output, exit, table};
use kindred_client::Client;
use kindred_wire::pb::admin::v1::{GetTopologyReply, RegionStanding, ShardStanding, SlotTransfer, Survival};
use serde_json::{Value, json};

use super::nodes::{Patience, is_told, topology};

#[derive(Debug, clap::Subcommand)]
pub(super) enum Act {
    /// All shards: who leads, who votes, who follows, and what is still to move.
    List,
    /// Place a shard by hand.
    Move {
        /// The shard.
        shard: u32,
        /// Nodes that are to vote in it, comma separated; the cluster fills up what lacks.
        #[arg(long, value_name = "NODES", value_delimiter = ',', required_unless_present = "auto")]
        to: Vec<String>,
        /// Let the cluster decide again.
        #[arg(long, conflicts_with = "to")]
        auto: bool,
        #[command(flatten)]
        patience: Patience,
    },
    /// Give half of a shard's slots to a new shard, while it serves.
    Split {
        /// The shard.
        shard: u32,
        #[command(flatten)]
        patience: Patience,
    },
    /// Give all of a shard's slots to another one of its region, while both serve. It goes by itself two days later.
    Merge {
        /// The shard.
        shard: u32,
        /// The one that takes them.
        #[arg(long, value_name = "SHARD", value_parser = clap::value_parser!(u32).range(1..))]
        into: u32,
        #[command(flatten)]
        patience: Patience,
    },
    /// Have another node lead a shard: one that votes there and has the region's keys.
    TransferLeader {
        /// The shard.
        shard: u32,
        /// One that votes in it; of its home region, if one is there.
        #[arg(long, value_name = "NODE")]
        to: String,
    },
}

#[derive(Debug, clap::Subcommand)]
pub(super) enum RegionAct {
    /// All regions, and how their shards are placed.
    List,
    /// Say how the shards of a region are placed.
    Set {
        /// The region.
        region: String,
        /// What they survive; as it was if not given.
        #[arg(long, value_enum)]
        survives: Option<Loss>,
        /// Replicas of each that vote, 3 or 5; as it was if not given.
        #[arg(long)]
        voters: Option<u32>,
        #[command(flatten)]
        patience: Patience,
    },
}

/// What may be lost.
#[derive(Debug, Clone, Copy, clap::ValueEnum)]
pub(super) enum Loss {
    /// A whole region: votes are spread over as many as possible.
    Region,
    /// A zone: votes stay in the home region.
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
        format!("shard {to} is founded, and waits for as many votes as shard {from} has")
    } else if moved < slots {
        format!("{moved} of {slots} slots have gone from shard {from} to shard {to}")
    } else {
        format!("shard {to} has all {slots} slots; shard {from} removes its copy once every node has heard of them")
    }
}

pub(super) async fn run_region(client: &Client, act: RegionAct, output: Output) -> anyhow::Result<()> {
    let before = topology(client).await?;
    let RegionAct::Set { region, survives, voters, patience } = act else {
        return list_regions(&before.regions, output);
    };
    let Some(known) = before.regions.iter().find(|known| known.region == region) else {
        let message = format!("there is no region `{region}`; see `kindred ctl region list`");
        return Err(Exit::error(exit::USAGE, message));
    };
    let survives = match survives {
        Some(Loss::Region) => Survival::Region,
        Some(Loss::Zone) => Survival::Zone,
        None => known.survives(),
    };
    let set = client.set_region_policy(&region, survives, voters.unwrap_or(known.voters)).await;
    set.map_err(|error| failed("set", &error))?;
    // The directory has as many votes as any shard.
    let is_meant = |shard: &ShardStanding| shard.region == region || shard.region.is_empty();
    let after = patience.wait(client, |topology| left(topology, is_meant)).await?;
    let now: Vec<_> = after.regions.into_iter().filter(|known| known.region == region).collect();
    list_regions(&now, output)
}

/// What is left to do until these shards are as they should be.
fn left(topology: &GetTopologyReply, is_meant: impl Fn(&ShardStanding) -> bool) -> Option<String> {
    let meant = topology.shards.iter().filter(|shard| is_meant(shard));
    let moving = |shard: &&ShardStanding| shard.version < topology.version || what_moves(shard).is_some();
    let mut moving = meant.filter(moving);
    let first = moving.next()?;
    let what = what_moves(first).unwrap_or_else(|| "its leader has not heard of it yet".to_owned());
    let others = moving.count();
    let more = if others > 0 { format!("; {others} more shards move") } else { String::new() };
    Some(format!("shard {}: {what}{more}", first.shard))
}

/// Nodes that vote, or those that do not.
fn members(shard: &ShardStanding, votes: bool) -> BTreeSet<&str> {
    shard.members.iter().filter(|member| member.votes == votes).map(|member| member.node.as_str()).collect()
}

/// Why the shard is not as it should be; none if it is.
fn what_moves(shard: &ShardStanding) -> Option<String> {
    let wanted: BTreeSet<_> = shard.wanted.iter().map(String::as_str).collect();
    if !is_told(shard) {
        Some("nobody says who leads it".to_owned())
    } else if !shard.waits.is_empty() {
        Some(shard.waits.clone())
    } else if members(shard, true) != wanted {
        Some(format!("votes go to {}", joined(&wanted)))
    } else {
        None
    }
}

fn joined(names: &BTreeSet<&str>) -> String {
    if names.is_empty() { "-".to_owned() } else { names.iter().copied().collect::<Vec<_>>().join(", ") }
}

/// Nodes that vote, and which of them could not lead.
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
    let mut shown = table(&["shard", "home", "slots", "leader", "votes", "follow", "placed by", "moves"]);
    for shard in shards {
        shown.add_row([
            shard.shard.to_string(),
            if shard.region.is_empty() { "directory".to_owned() } else { shard.region.clone() },
            if shard.region.is_empty() { "-".to_owned() } else { shard.slots.to_string() },
            if is_told(shard) { shard.leader.clone() } else { "-".to_owned() },
            voters(shard),
            joined(&members(shard, false)),
            if shard.placed.is_empty() { "policy" } else { "hand" }.to_owned(),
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
    let mut shown = table(&["region", "survives the loss of a", "votes in each shard"]);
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
        assert!(left(&topology, |_| true).unwrap().contains("has not heard of it"));
        topology.version = 3;
        assert_eq!(left(&topology, |_| true), None);
        topology.shards[0].wanted[0] = "c".into();
        assert_eq!(left(&topology, |_| true).unwrap(), "shard 100: votes go to a, c");
        assert_eq!(left(&topology, |shard| shard.shard == 1), None);
        topology.shards[0].members[0].lacks_keys = true;
        assert_eq!(voters(&topology.shards[0]), "a (no keys), b");
    }
}
