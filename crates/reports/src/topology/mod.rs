//! Descriptions of nodes and shards, for `kindred ctl` and the console.

pub mod balance;
pub mod scale;
pub mod status;
mod tolerance;

use std::collections::BTreeSet;

use kindred_core::limits::VOTERS_DEFAULT;
use kindred_wire::pb::admin::v1::{
    GetTopologyReply, MemberStanding, NodeStanding, NodeState, ShardKind, ShardStanding, SlotTransfer,
};

pub use self::tolerance::Tolerance;

/// Length after which [`named`] adds no further name.
const NAMES_CHARS_MAX: usize = 24;

pub fn node_state(node: &NodeStanding) -> &'static str {
    match node.state() {
        NodeState::Active => "active",
        NodeState::Draining => "draining",
        NodeState::Leaving => "leaving",
        NodeState::Gone => "gone",
        NodeState::Unspecified => "forgotten",
    }
}

pub fn shard_kind(shard: &ShardStanding) -> &'static str {
    match shard.kind() {
        ShardKind::Metadata => "metadata",
        ShardKind::Directory => "directory",
        ShardKind::Unspecified if shard.region.is_empty() => "metadata",
        ShardKind::Accounts | ShardKind::Unspecified => "accounts",
    }
}

/// The shard's home region, or its kind if it has none.
pub fn region_or_kind(shard: &ShardStanding) -> &str {
    if shard.region.is_empty() { shard_kind(shard) } else { &shard.region }
}

pub fn has_leader(shard: &ShardStanding) -> bool {
    !shard.leader.is_empty()
}

pub fn members(shard: &ShardStanding, votes: bool) -> BTreeSet<&str> {
    shard.members.iter().filter(|member| member.votes == votes).map(|member| member.node.as_str()).collect()
}

/// How many voters the policy asks for. A shard without a region has as many as the largest other shard.
pub fn voters_required(shard: &ShardStanding, topology: &GetTopologyReply) -> u32 {
    let regions = topology.regions.iter().filter(|region| shard.region.is_empty() || region.region == shard.region);
    regions.map(|region| region.voters).max().unwrap_or(VOTERS_DEFAULT.into())
}

/// Formats a short list: `node a`, or `shards 1, 100 and 98 more`.
pub fn named(noun: &str, names: &[impl std::fmt::Display]) -> String {
    let mut rest = names.iter();
    let mut list = String::new();
    while list.len() < NAMES_CHARS_MAX
        && let Some(name) = rest.next()
    {
        list += &format!("{}{name}", if list.is_empty() { "" } else { ", " });
    }
    let more = if rest.len() == 0 { String::new() } else { format!(" and {} more", rest.len()) };
    format!("{noun}{} {list}{more}", if names.len() == 1 { "" } else { "s" })
}

fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats the size of a shard or of a node's replicas: `512 B`, `1.5 GiB`, or `-` if it is unknown.
pub fn size(bytes: u64) -> String {
    const UNITS: [&str; 5] = ["B", "KiB", "MiB", "GiB", "TiB"];
    match bytes.checked_ilog2().map(|bits| (bits as usize / 10).min(UNITS.len() - 1)) {
        None => "-".to_owned(),
        Some(0) => format!("{bytes} B"),
        Some(unit) => format!("{:.1} {}", bytes as f64 / (1_u64 << (10 * unit)) as f64, UNITS[unit]),
    }
}

/// Describes why the shard does not match its placement, if it does not.
pub fn pending_change(shard: &ShardStanding) -> Option<String> {
    let wanted: BTreeSet<_> = shard.wanted.iter().map(String::as_str).collect();
    if !has_leader(shard) {
        Some("no known leader".to_owned())
    } else if !shard.waits.is_empty() {
        Some(shard.waits.clone())
    } else if let Some(assignment) = &shard.assignment {
        balance::next_step(shard, assignment)
    } else if members(shard, true) != wanted {
        Some(format!("changing voters to {}", join_names(&wanted)))
    } else {
        None
    }
}

pub fn join_names(names: &BTreeSet<&str>) -> String {
    if names.is_empty() { "-".to_owned() } else { names.iter().copied().collect::<Vec<_>>().join(", ") }
}

/// Lists the voters, marking those that cannot lead because they are unreachable or lack the region's keys.
pub fn voters(shard: &ShardStanding) -> String {
    let formatted = shard.members.iter().filter(|member| member.votes).map(|member| match member {
        MemberStanding { is_heard: false, node, .. } => format!("{node} (unreachable)"),
        MemberStanding { lacks_keys: true, node, .. } => format!("{node} (no keys)"),
        MemberStanding { node, .. } => node.clone(),
    });
    let formatted: BTreeSet<_> = formatted.collect();
    join_names(&formatted.iter().map(String::as_str).collect())
}

/// Whether the shard has a quorum, and how many of its voters are reachable.
pub fn quorum(shard: &ShardStanding) -> String {
    let voters = || shard.members.iter().filter(|member| member.votes);
    let reachable = voters().filter(|member| member.is_heard).count();
    let all = voters().count();
    format!("{} ({reachable}/{all})", if has_leader(shard) { "yes" } else { "no" })
}

/// How many log entries the slowest replica is behind. Only a leader knows.
pub fn lag(shard: &ShardStanding) -> Option<u64> {
    shard.members.iter().map(|member| member.behind).max().filter(|_| has_leader(shard))
}

pub fn transfer_json(SlotTransfer { from, to, slots, moved, is_founding }: SlotTransfer) -> serde_json::Value {
    serde_json::json!({ "from": from, "to": to, "slots": slots, "moved": moved, "founding": is_founding })
}

/// Describes what the region that is being added waits for, if there is one.
pub fn region_progress(topology: &GetTopologyReply) -> Option<String> {
    let is_listed = |name: &str| name.is_empty() || topology.regions.iter().any(|known| known.region == name);
    let new = || topology.shards.iter().filter(|shard| shard.slots == 0 && !is_listed(&shard.region));
    let region = &new().next()?.region;
    let lacks_keys = |shard: &ShardStanding| shard.members.iter().any(|it| it.node == shard.leader && it.lacks_keys);
    let step = if let Some(shard) = topology.shards.iter().find(|shard| !has_leader(shard)) {
        format!("waiting for a leader of shard {}", shard.shard)
    } else if new().any(lacks_keys) {
        "waiting for a voter that has its key-encryption key".to_owned()
    } else {
        "waiting for its voters, and for its keys to reach the gateways".to_owned()
    };
    Some(format!("adding region {region}: {step}"))
}

/// Describes how far a split or merge has got.
pub fn progress(SlotTransfer { from, to, slots, moved, is_founding }: SlotTransfer) -> String {
    if is_founding {
        format!("shard {to} was created and is waiting for as many voters as shard {from} has")
    } else if moved < slots {
        format!("moved {moved} of {slots} slots from shard {from} to shard {to}")
    } else {
        format!("shard {to} has all {slots} slots; shard {from} deletes its copy once every node has seen the change")
    }
}
