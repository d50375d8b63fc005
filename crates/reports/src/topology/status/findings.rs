//! The rules of `kindred ctl status`. Each yields at most one finding, however many nodes or shards it affects.

use std::collections::BTreeSet;

use kindred_core::cluster::settings::{CHANGEABLE, FIXED};
use kindred_core::limits::ARCHIVE_LAG_MS_MAX;
use kindred_health::facts::FactKind;
use kindred_health::faults::{Fault, FaultState, Severity, open_worst_first};

use kindred_node::damage::Damage;
use kindred_process::output::timestamp;
use kindred_wire::pb::admin::v1::{ArchiveStanding, NodeStanding, NodeState, ShardStanding, Survival};

use super::Level::{Degraded, Healthy, Unhealthy};

use super::{FORMING, Facts, Finding, Level, Linking, NO_MEMBERS, USERS_AFFECTED, is_caught_up};
use crate::topology::balance::{Balance, assigned, copying_to};
use crate::topology::tolerance::Tolerance;
use crate::topology::{has_leader, named, pending_change, progress, region_progress};

pub(super) fn all(facts: &Facts<'_>, linking: Option<&Linking>) -> Vec<Finding> {
    if facts.topology.nodes.is_empty() {
        let (message, next_step) = match facts.status.topology {
            None => (
                "the node that answered cannot read the metadata shard, and so reports no members",
                "Start the other nodes. If they are lost permanently, see docs/how-to/disaster-recovery.md.",
            ),
            Some(_) => (
                "the node that answered has not joined a cluster yet",
                "Its log says what it waits for. For a new cluster, see Bootstrap in docs/how-to/manage-nodes.md.",
            ),
        };
        return vec![Finding::new(NO_MEMBERS, Unhealthy, message.to_owned(), next_step)];
    }
    let mut findings = unavailable_shards(facts);
    findings.extend(forming(facts));
    findings.extend(nodes(facts));
    findings.extend(degraded_shards(facts));
    findings.extend(tolerance(facts));
    findings.extend(settings(facts));
    findings.extend(linking.into_iter().flat_map(linking_notices));
    findings.extend(facts.status.archive.as_ref().and_then(archive));
    findings.extend(upgrade(facts));
    findings.extend(rebalancing(facts));
    findings.extend(
        region_progress(facts.topology)
            .map(|message| Finding::new("region_adding", Healthy, message, "Wait, and start any node that is down.")),
    );
    findings.extend(facts.topology.transfer.map(|transfer| {
        Finding::new(
            "resharding",
            Healthy,
            progress(transfer),
            "Follow it with `kindred ctl shard list`; `shard abort` ends it.",
        )
    }));
    findings
}

pub(super) fn damaged(damage: &Damage, level: Level) -> Finding {
    Finding {
        nodes: vec![damage.node.clone()],
        ..Finding::new("node_damaged", level, damage.summary(), &damage.next_step)
    }
}

/// A move adds a replica before it removes one, so it costs no redundancy.
fn rebalancing(facts: &Facts<'_>) -> Option<Finding> {
    let Balance { balanced, moves, planned, .. } = Balance::of(facts.topology);
    let shards: BTreeSet<_> = moves.iter().map(|one| one.shard).chain(planned).collect();
    let shards: Vec<_> = shards.into_iter().collect();
    let nodes: BTreeSet<_> = moves.into_iter().flat_map(|one| one.copying_to).collect();
    let message = format!("rebalancing: {}", named("shard", &shards));
    let next_step = "Wait. `kindred ctl shard list` shows each shard's next step.";
    (!balanced && !shards.is_empty()).then(|| Finding {
        shards,
        nodes: nodes.into_iter().collect(),
        ..Finding::new("rebalancing", Healthy, message, next_step)
    })
}

impl Finding {
    pub(super) fn new(kind: &'static str, level: Level, message: String, next_step: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            level,
            message,
            next_step: next_step.to_owned(),
            nodes: Vec::new(),
            shards: Vec::new(),
        }
    }
}

/// A kind of finding, with the text that precedes the list of affected nodes or shards.
struct Rule {
    kind: &'static str,
    level: Level,
    text: &'static str,
    next_step: &'static str,
}

impl Rule {
    fn for_shards(self, facts: &Facts<'_>, applies: impl Fn(&ShardStanding) -> bool) -> Option<Finding> {
        let shards: Vec<_> = facts.shards.iter().filter(|shard| applies(shard)).map(|shard| shard.shard).collect();
        let message = format!("{}: {}", self.text, named("shard", &shards));
        (!shards.is_empty()).then(|| Finding { shards, ..Finding::new(self.kind, self.level, message, self.next_step) })
    }

    fn for_nodes(self, facts: &Facts<'_>, applies: impl Fn(&NodeStanding) -> bool) -> Option<Finding> {
        let affected = facts.topology.nodes.iter().filter(|node| node.state() != NodeState::Gone && applies(node));
        let nodes: Vec<_> = affected.map(|node| node.name.clone()).collect();
        let message = format!("{}: {}", self.text, named("node", &nodes));
        (!nodes.is_empty()).then(|| Finding { nodes, ..Finding::new(self.kind, self.level, message, self.next_step) })
    }
}

fn unavailable_shards(facts: &Facts<'_>) -> Vec<Finding> {
    let no_quorum = Rule {
        kind: "no_quorum",
        level: Unhealthy,
        text: "no quorum",
        next_step: "Start the unreachable voters. If they are lost permanently, see docs/how-to/disaster-recovery.md.",
    };
    let no_keys = Rule {
        kind: "leader_lacks_keys",
        level: Unhealthy,
        text: "the leader lacks the region's keys",
        next_step: "Start a voter that has the region's key, or give it to another; see docs/how-to/rotate-keys.md.",
    };
    let no_quorum = no_quorum.for_shards(facts, |shard| !has_leader(shard));
    let stale = (facts.status.is_stale && no_quorum.is_none()).then(|| {
        let message = "the node that answered could not read the metadata shard".to_owned();
        Finding::new("stale", Unhealthy, message, "Run the command again, or pass another node in --address.")
    });
    let no_keys = no_keys
        .for_shards(facts, |shard| shard.members.iter().any(|member| member.node == shard.leader && member.lacks_keys));
    [no_quorum, stale, no_keys].into_iter().flatten().collect()
}

/// The shards of a new or recovered cluster have their voters before its registry lists them and the cluster version.
fn forming(facts: &Facts<'_>) -> Option<Finding> {
    if facts.status.is_stale {
        return None;
    }
    let members = facts.shards.iter().flat_map(|shard| &shard.members).map(|member| &member.node);
    let registered: BTreeSet<_> = facts.topology.nodes.iter().map(|node| &node.name).collect();
    let nodes = Vec::from_iter(members.collect::<BTreeSet<_>>().difference(&registered).map(|name| (*name).clone()));
    let message = if !nodes.is_empty() {
        format!("not registered yet: {}", named("node", &nodes))
    } else if is_version_unrecorded(facts) {
        "the cluster version is not recorded yet".to_owned()
    } else {
        return None;
    };
    let next_step = "Wait a few seconds. If it persists, read the nodes' logs.";
    Some(Finding { nodes, ..Finding::new(FORMING, Degraded, message, next_step) })
}

fn is_version_unrecorded(facts: &Facts<'_>) -> bool {
    facts.details.values().any(|node| node.cluster_version > facts.status.cluster_version)
}

fn nodes(facts: &Facts<'_>) -> Vec<Finding> {
    let unreachable = Rule {
        kind: "node_unreachable",
        level: Degraded,
        text: "unreachable",
        next_step: "Start it, or read its log. If it will not return, run `kindred ctl node decommission NODE`.",
    };
    let catching_up = Rule {
        kind: "node_catching_up",
        level: Degraded,
        text: "joining or catching up",
        next_step: "Wait while the lag in `kindred ctl shard list` falls. If it does not, read the node's log.",
    };
    let leaving = Rule {
        kind: "node_leaving",
        level: Degraded,
        text: "being decommissioned",
        next_step: "Keep it running until `kindred ctl node list` shows it as gone.",
    };
    let short_of_disk = Rule {
        kind: "short_of_disk",
        level: Degraded,
        text: "short of disk space",
        next_step: "Free space or enlarge the volume.",
    };
    let drained = Rule {
        kind: "node_drained",
        level: Healthy,
        text: "drained",
        next_step: "After the maintenance, run `kindred ctl node undrain NODE`.",
    };
    let crash_looping = Rule {
        kind: "node_crash_looping",
        level: Healthy,
        text: "restarting after repeated crashes",
        next_step: "Read its previous log, and look for OOM kills. It gets no leadership for 2 minutes after a start.",
    };
    let is_active = |node: &NodeStanding| node.state() == NodeState::Active;
    let is_behind = |node: &NodeStanding| {
        let has_replica = |shard: &ShardStanding| shard.members.iter().any(|m| m.node == node.name && is_caught_up(m));
        let needs_replica = |shard: &ShardStanding| {
            let name = node.name.as_str();
            shard.assignment.as_ref().is_none_or(|to| assigned(to).contains(name) && !copying_to(shard).contains(name))
        };
        facts.shards.iter().any(|shard| has_leader(shard) && needs_replica(shard) && !has_replica(shard))
    };
    let active = facts.topology.nodes.iter().filter(|node| is_active(node)).count();
    let too_few = facts.expected_nodes.filter(|expected| active < *expected as usize).map(|expected| {
        let message = format!("only {active} of the {expected} expected nodes are active");
        Finding::new("nodes_missing", Degraded, message, "Start the others, or read their /readyz and logs.")
    });
    let findings = [
        unreachable.for_nodes(facts, |node| (is_active(node) || node.votes > 0) && !facts.is_reachable(node)),
        too_few,
        catching_up.for_nodes(facts, |node| is_active(node) && facts.is_reachable(node) && is_behind(node)),
        leaving.for_nodes(facts, |node| node.state() == NodeState::Leaving),
        short_of_disk.for_nodes(facts, |node| facts.details.get(&*node.name).is_some_and(|own| own.is_short_of_disk)),
        crash_looping.for_nodes(facts, |node| facts.details.get(&*node.name).is_some_and(|own| own.is_crash_looping)),
        drained.for_nodes(facts, |node| node.state() == NodeState::Draining),
    ];
    findings.into_iter().flatten().collect()
}

fn degraded_shards(facts: &Facts<'_>) -> Vec<Finding> {
    let too_few = Rule {
        kind: "voters_missing",
        level: Degraded,
        text: "fewer caught-up voters than the policy requires",
        next_step: "Start or add nodes, and stop no other meanwhile. `kindred ctl shard list` shows the voters.",
    };
    let changing = Rule {
        kind: "membership_changing",
        level: Degraded,
        text: "voters are changing",
        next_step: "Wait. If it persists, `kindred ctl shard list` shows what each shard waits for.",
    };
    // The balancer's moves are a notice, unless they are blocked by something other than their copy.
    let is_routine =
        |shard: &ShardStanding| shard.assignment.is_some() && (shard.waits.is_empty() || !copying_to(shard).is_empty());
    let is_changing =
        |shard: &ShardStanding| facts.has_all_voters(shard) && pending_change(shard).is_some() && !is_routine(shard);
    let findings = [
        too_few.for_shards(facts, |shard| has_leader(shard) && !facts.has_all_voters(shard)),
        changing.for_shards(facts, |shard| has_leader(shard) && is_changing(shard)),
    ];
    findings.into_iter().flatten().collect()
}

/// The shards whose voters are all up, but stand so that they would not survive what their policy promises.
fn tolerance(facts: &Facts<'_>) -> Vec<Finding> {
    let zone = Rule {
        kind: "zone_loss_not_survived",
        level: Healthy,
        text: "the loss of one zone may cost the quorum",
        next_step: "Run the nodes in three zones, and give each its node.zone. `kindred ctl node list` shows them.",
    };
    let region = Rule {
        kind: "region_loss_not_survived",
        level: Healthy,
        text: "the loss of one region would cost the quorum",
        next_step: "Run nodes in three regions, or lower the policy; see `kindred ctl region --help`.",
    };
    let regions = &facts.topology.regions;
    let tolerance = |shard: &ShardStanding| {
        let policy = regions.iter().find(|policy| shard.region.is_empty() || policy.region == shard.region)?;
        let tolerance = Tolerance::of(shard, facts.topology);
        // Fewer spare nodes are another finding.
        (tolerance.nodes > 0 && policy.survives() != Survival::Unspecified).then_some((tolerance, policy))
    };
    let lacks_zone = |shard: &ShardStanding| tolerance(shard).is_some_and(|(actual, _)| !actual.zone);
    let lacks_region = |shard: &ShardStanding| {
        let is_promised = |(actual, policy): (Tolerance, &kindred_wire::pb::admin::v1::RegionStanding)| {
            policy.survives() == Survival::Region && !policy.is_confined && actual.zone && !actual.region
        };
        regions.len() > 1 && !shard.region.is_empty() && tolerance(shard).is_some_and(is_promised)
    };
    [zone.for_shards(facts, lacks_zone), region.for_shards(facts, lacks_region)].into_iter().flatten().collect()
}

fn settings(facts: &Facts<'_>) -> Vec<Finding> {
    let is_binding = |key: &str| FIXED.contains(&key) || CHANGEABLE.contains(&key);
    let (binding, timings): (Vec<_>, Vec<_>) =
        facts.differing_settings().into_iter().partition(|(key, _)| is_binding(key));
    let kinds = [
        ("settings_differ", Degraded, binding, "Restart those nodes with the values in `kindred ctl setting list`."),
        // They are changed one node at a time and do not affect safety.
        ("timings_differ", Healthy, timings, "Give all nodes the same values; `kindred config show` prints a node's."),
    ];
    let differing = kinds.into_iter().filter(|(_, _, settings, _)| !settings.is_empty());
    let findings = differing.map(|(kind, level, settings, next_step)| {
        let keys: Vec<_> = settings.iter().map(|(key, _)| *key).collect();
        let nodes: BTreeSet<_> = settings.iter().flat_map(|(_, nodes)| nodes).map(ToString::to_string).collect();
        let nodes: Vec<_> = nodes.into_iter().collect();
        let message = format!("another value of {}: {}", keys.join(", "), named("node", &nodes));
        Finding { nodes, ..Finding::new(kind, level, message, next_step) }
    });
    findings.collect()
}

/// A notice, because a rolling restart must not wait for the backup location.
fn archive(archive: &ArchiveStanding) -> Option<Finding> {
    let seconds = archive.lag_ms / 1_000;
    let cause = archive.problems.first_key_value().map(|(node, problem)| format!("; on {node}: {problem}"));
    let message = format!("a restore would lose the changes of the last {seconds} s{}", cause.unwrap_or_default());
    let next_step =
        format!("Check that {} is mounted or reachable, and that the nodes may list and write it.", archive.location);
    (archive.lag_ms > ARCHIVE_LAG_MS_MAX).then(|| Finding {
        nodes: archive.problems.keys().cloned().collect(),
        ..Finding::new("archive_lagging", Healthy, message, &next_step)
    })
}

fn linking_notices(linking: &Linking) -> Vec<Finding> {
    let incident = linking.open_incidents.first().map(|newest| {
        let place = newest.region.as_deref().unwrap_or("the whole cluster");
        let message = format!("incident {} is open for {place}: {}", newest.id, newest.message);
        Finding::new("incident_open", Healthy, message, "When it is over, run `kindred ctl incident close`.")
    });
    let halted = linking.rollout.as_ref().filter(|rollout| rollout.state == "halted").map(|rollout| {
        let message = format!("the rollout of policy {} is halted", rollout.policy_version);
        Finding::new("rollout_halted", Healthy, message, "Run `kindred ctl rollout status`, then resume or rollback.")
    });
    incident.into_iter().chain(halted).collect()
}

/// The open faults, worst first. Omits the notices that another finding gives with more detail.
pub(super) fn users(faults: &[Fault]) -> Vec<Finding> {
    use FactKind::{ArchiveLagging, DiskLow, GatewayMissing, NodeDown};
    let is_repeat = |it: &Fault| {
        it.severity == Severity::Notice
            && matches!(it.kind(), Some(NodeDown | DiskLow | ArchiveLagging | GatewayMissing))
    };
    open_worst_first(faults).into_iter().filter(|it| !is_repeat(it)).map(fault).collect()
}

fn fault(fault: &Fault) -> Finding {
    let kind = if fault.severity == Severity::Notice || fault.state == FaultState::Recovering {
        "fault_open"
    } else {
        USERS_AFFECTED
    };
    let state = if fault.state == FaultState::Recovering { "; recovering" } else { "" };
    let message = format!("{} (since {}{state}).", fault.cause, timestamp(fault.started_ms));
    Finding::new(kind, Healthy, message, &fault.next_step)
}

pub(super) fn unread_anomalies(cause: &str) -> Finding {
    let message = format!("Pairing health could not be read, so users may be affected: {cause}.");
    Finding::new("users_unknown", Healthy, message, "Run `kindred ctl health`, which waits longer.")
}

fn upgrade(facts: &Facts<'_>) -> Option<Finding> {
    if is_version_unrecorded(facts) {
        return None;
    }
    let builds: BTreeSet<_> = facts.details.values().map(|node| (&node.version, &node.commit)).collect();
    let is_pending = facts.status.cluster_version < facts.status.target_version;
    let (message, next_step) = match facts.status.blockers.first() {
        Some(blocker) => (
            format!("the upgrade cannot be finalized yet: {blocker}"),
            "`kindred ctl upgrade status` lists what remains.",
        ),
        None if is_pending => (
            "the upgrade is not finalized, so nodes can still be rolled back".to_owned(),
            "To enable the new features, run `kindred ctl upgrade finalize`.",
        ),
        None if builds.len() > 1 => (
            format!("the nodes run {} different builds", builds.len()),
            "Finish the upgrade; `kindred ctl node list` shows each node's build.",
        ),
        None => return None,
    };
    Some(Finding::new("upgrade_pending", Healthy, message, next_step))
}
