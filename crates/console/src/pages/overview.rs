//! The overview: open faults, the service's condition, incidents, gateways, nodes, balance, shards and leaders.

use std::collections::BTreeMap;
use std::sync::Arc;

use axum::extract::State;
use http::Uri;
use kindred_health::limits::WINDOW_SECONDS_DEFAULT;
use kindred_health::snapshot::Snapshot;
use kindred_health::steps::Journey;
use kindred_reports::health::answer::{Answer, Scope};
use kindred_reports::health::capitalized;
use kindred_reports::health::success::journeys;
use kindred_reports::topology::balance::{Balance, copying_to, pending_move};
use kindred_reports::topology::status::gateways::{clock_offset, findings};
use kindred_reports::topology::{self, Tolerance, has_leader};
use kindred_wire::pb::admin::v1::{
    GetClusterStatusReply, GetLinkingReply, GetTopologyReply, NodeStanding, NodeState, RolloutState, ShardStanding,
};
use kindred_wire::pb::status::v1::{Condition, GetSummaryReply, JourneyState};

use super::health::{answer, push_notices};
use super::rollouts;
use crate::nodes::Nodes;
use crate::view::Tone;
use crate::view::blocks::{Figure, Figures, Notice};
use crate::view::page::{Page, Section};
use crate::view::table::{Cell, Table};
use crate::view::text::{count, sentence, share};

pub(super) async fn page(State(nodes): State<Arc<Nodes>>, uri: Uri) -> Page {
    let gateways = nodes.read(|client| async move { client.list_gateways().await });
    let health = nodes.health(WINDOW_SECONDS_DEFAULT);
    let (summary, health, linking, status, gateways) =
        tokio::join!(nodes.summary(), health, nodes.linking(), nodes.cluster_status(), gateways);
    let mut page = Page::live("Overview", &uri);
    let answer = health.as_ref().ok().map(|snapshot| (Answer::new(snapshot, Scope::Present), snapshot));
    if let Some((answer, _)) = answer.as_ref().filter(|(answer, _)| answer.fault.is_some()) {
        page.push(answer::lead(answer));
    }
    page.push(summary.map_or_else(|error| Notice::failed("the service's condition", &error), condition));
    let [reachable, led] = match status.as_ref().ok().and_then(|status| status.topology.as_ref()) {
        Some(topology) => cluster_figures(topology),
        None => ["Nodes reachable", "Shards with a leader"].map(Figure::unknown),
    };
    if let Some(topology) = status.as_ref().ok().and_then(|status| status.topology.as_ref()) {
        last_spare(topology).into_iter().for_each(|notice| page.push(notice));
    }
    let success = health.as_ref().map_or_else(|_| Figure::unknown(Journey::Linking.title()), success_figure);
    let policy = linking.as_ref().map_or_else(|_| Figure::unknown("Linking policy"), policy_figure);
    page.push(Figures { figures: vec![success, reachable, led, policy] });
    if let Some((mut answer, snapshot)) = answer {
        push_notices(&mut page, snapshot);
        answer.other_faults.retain(|fault| fault.is_open());
        if !answer.other_faults.is_empty() {
            page.push(Section::new("Other faults").with(answer::faults(&answer.other_faults, snapshot.taken_at_ms)));
        }
    }
    // A missing gateway is among the faults.
    for finding in gateways.iter().flat_map(findings).filter(|finding| finding.kind != "gateway_missing") {
        page.push(Notice::new(Tone::Warning, &capitalized(&finding.message), &finding.next_step.replace('`', "")));
    }
    match &gateways {
        Ok(list) => page.push(super::gateways::section(list)),
        Err(error) => page.push(Section::new("Gateways").with(Notice::failed("the gateways", error))),
    }
    match &status {
        Ok(status) => push_cluster(&mut page, status, &gateways.unwrap_or_default().node_clock_offsets_ms),
        Err(error) => page.push(Section::new("Nodes and shards").with(Notice::failed("the cluster's status", error))),
    }
    page
}

fn condition(summary: GetSummaryReply) -> Notice {
    let worst = summary.journeys.iter().map(|it| it.state()).max();
    let (tone, title) = match summary.condition() {
        Condition::Degraded if worst == Some(JourneyState::Recovering) => (Tone::Warning, "Recovering"),
        Condition::Operational => (Tone::Good, "Operational"),
        Condition::Degraded => (Tone::Warning, "Degraded"),
        Condition::Outage => (Tone::Bad, "Outage"),
        Condition::Unspecified => (Tone::Neutral, "Not enough users to tell"),
    };
    Notice::new(tone, title, &summary.message).link("See pairing health", "/health")
}

fn last_spare(topology: &GetTopologyReply) -> Option<Notice> {
    let is_at_risk = |shard: &&ShardStanding| {
        has_leader(shard) && !has_all_voters(shard) && Tolerance::of(shard, topology).nodes == 0
    };
    let shards: Vec<_> = topology.shards.iter().filter(is_at_risk).map(|shard| shard.shard).collect();
    let text =
        format!("Stop no other node until all voters are back. This concerns {}.", topology::named("shard", &shards));
    (!shards.is_empty()).then(|| Notice::new(Tone::Warning, "One more failure stops a shard", &text))
}

fn success_figure(snapshot: &Snapshot) -> Figure {
    let [linking, ..] = journeys(snapshot);
    answer::figure(snapshot, &linking, &format!(" in the last {} min", snapshot.window_seconds / 60))
}

fn policy_figure(linking: &GetLinkingReply) -> Figure {
    let active = linking.active.as_ref().map_or(0, |policy| policy.version);
    let latest = linking.rollouts.first();
    let note = latest.map_or_else(
        || "no rollout yet".to_owned(),
        |rollout| format!("rollout of v{}: {}", rollouts::version(rollout), rollouts::state(rollout).1),
    );
    let is_halted = latest.is_some_and(|rollout| rollout.state() == RolloutState::Halted);
    Figure::new("Linking policy", &format!("v{active}"), &note, if is_halted { Tone::Warning } else { Tone::Neutral })
}

fn is_unreachable(node: &NodeStanding) -> bool {
    !node.is_heard && node.state() != NodeState::Gone
}

fn cluster_figures(topology: &GetTopologyReply) -> [Figure; 2] {
    let figure = |label: &'static str, all: usize, faulty: Vec<String>, fault: &str, fine: &str| {
        let value = format!("{} of {all}", all - faulty.len());
        match faulty.len() {
            0 => Figure::new(label, &value, fine, Tone::Good),
            1..=3 => Figure::new(label, &value, &format!("{fault}: {}", faulty.join(", ")), Tone::Bad),
            many => Figure::new(label, &value, &format!("{fault}: {many}, listed below"), Tone::Bad),
        }
    };
    let members = topology.nodes.iter().filter(|node| node.state() != NodeState::Gone).count();
    let down = topology.nodes.iter().filter(|node| is_unreachable(node)).map(|node| node.name.clone()).collect();
    let leaderless = topology.shards.iter().filter(|shard| !has_leader(shard)).map(|shard| shard.shard.to_string());
    [
        figure("Nodes reachable", members, down, "unreachable", "none is missing"),
        figure("Shards with a leader", topology.shards.len(), leaderless.collect(), "no leader", "each has a quorum"),
    ]
}

fn push_cluster(page: &mut Page, status: &GetClusterStatusReply, clocks: &BTreeMap<String, i64>) {
    let Some(topology) = &status.topology else { return };
    if status.is_stale {
        page.push(Notice::stale("the metadata shard"));
    }
    let mut nodes: Vec<_> = topology.nodes.iter().collect();
    nodes.sort_by_key(|node| !is_unreachable(node));
    let largest = nodes.iter().map(|node| node.bytes).max().unwrap_or_default();
    let labels = ["Node", "Status", "Region", ">Leading", ">Voting", ">Replicas", "Size", "Clock", "Release"];
    let table = Table::new(
        "Nodes",
        labels,
        nodes.into_iter().map(|node| node_row(node, status, largest, clocks.get(&node.name).copied())),
    );
    page.push(Section::new("Nodes").hint(&format!("Cluster version {}", status.cluster_version)).with(table));
    page.push(balance_section(topology));

    let mut shards: Vec<_> = topology.shards.iter().collect();
    shards.sort_by_key(|shard| (has_leader(shard), has_all_voters(shard)));
    let labels = ["Shard", "Region", ">Size", "Leader", "Quorum", "Voters", "Learners", ">Lag", "Survives loss of"];
    let table = Table::new("Shards", labels, shards.into_iter().map(|shard| shard_row(shard, topology)));
    page.push(Section::new("Shards").with(table));
}

/// Lists the replicas and slots that are moving.
fn balance_section(cluster: &GetTopologyReply) -> Section {
    let balance = Balance::of(cluster);
    let moving = cluster.shards.iter().filter(|shard| balance.moves.iter().any(|one| one.shard == shard.shard));
    let replicas = moving.map(|shard| {
        let to = topology::join_names(&copying_to(shard));
        let step = pending_move(shard).unwrap_or_default();
        [
            Cell::name(shard.shard),
            Cell::text("replicas").note(if shard.bytes == 0 { String::new() } else { topology::size(shard.bytes) }),
            Cell::text(to),
            Cell::text(step),
        ]
    });
    let slots = cluster.transfer.map(|transfer| {
        let moved = share(transfer.moved.into(), transfer.slots.into());
        [
            Cell::name(transfer.from),
            Cell::text(count(transfer.slots.into(), "slot")),
            Cell::text(format!("shard {}", transfer.to)),
            Cell::text(topology::progress(transfer)).meter(Tone::Neutral, moved),
        ]
    });
    let table = Table::new("Moves", ["Shard", "Moving", "To", "Progress"], slots.into_iter().chain(replicas));
    Section::new("Balance").hint(&sentence(&balance.to_string())).with(table.or_empty("Nothing is moving."))
}

fn node_row(
    node: &NodeStanding,
    status: &GetClusterStatusReply,
    largest_bytes: u64,
    clock_offset_ms: Option<i64>,
) -> [Cell; 9] {
    let details = status.nodes.iter().find(|details| details.name == node.name).cloned().unwrap_or_default();
    let state = topology::node_state(node);
    let badge = match node.state() {
        _ if is_unreachable(node) => Cell::badge(Tone::Bad, "unreachable"),
        _ if details.is_crash_looping => Cell::badge(Tone::Warning, "crash loop").note(state),
        _ if details.is_short_of_disk => Cell::badge(Tone::Warning, "short of disk").note(state),
        NodeState::Active => Cell::badge(Tone::Good, state),
        _ => Cell::badge(Tone::Neutral, state),
    };
    [
        Cell::name(&node.name).note(&node.address),
        badge,
        Cell::text(&node.region).note(&node.zone),
        Cell::text(node.leads),
        Cell::text(node.votes),
        Cell::text(node.replicas),
        Cell::text(topology::size(node.bytes)).meter(Tone::Neutral, share(node.bytes, largest_bytes)),
        Cell::text(clock_offset_ms.map(clock_offset).unwrap_or_default()),
        Cell::text(&details.version).note(&details.commit),
    ]
}

fn has_all_voters(shard: &ShardStanding) -> bool {
    shard.members.iter().all(|member| member.is_heard || !member.votes)
}

fn shard_row(shard: &ShardStanding, cluster: &GetTopologyReply) -> [Cell; 9] {
    let (leader, tone) = match (has_leader(shard), has_all_voters(shard)) {
        (false, _) => (Cell::badge(Tone::Bad, "no leader"), Tone::Bad),
        (true, false) => (Cell::node(&shard.leader), Tone::Warning),
        (true, true) => (Cell::node(&shard.leader), Tone::Good),
    };
    let is_confined = cluster.regions.iter().any(|region| region.is_confined && region.region == shard.region);
    let pending = topology::pending_change(shard).filter(|_| has_leader(shard));
    [
        Cell::name(shard.shard),
        Cell::text(topology::region_or_kind(shard)).note(if is_confined { "confined" } else { "" }),
        Cell::text(topology::size(shard.bytes)),
        leader,
        Cell::badge(tone, topology::quorum(shard)),
        Cell::text(topology::voters(shard)).note(pending.unwrap_or_default()),
        Cell::text(topology::join_names(&topology::members(shard, false))),
        topology::lag(shard).map_or_else(|| Cell::text(""), Cell::number),
        Cell::text(Tolerance::of(shard, cluster)),
    ]
}
