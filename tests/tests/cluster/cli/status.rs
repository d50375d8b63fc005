//! `kindred ctl status`, against real nodes and against topologies that are too large to start.

use kindred_reports::topology::pending_change;
use kindred_reports::topology::status::{Level, Report, SCREEN_COLUMNS_MAX, SCREEN_LINES_MAX};
use kindred_tests::run_long_test;
use kindred_wire::pb::admin::v1 as pb;
use serde_json::{Value, json};

use super::stateful_set::StatefulSet;
use crate::support::{exit_and_json, wait_for};

fn kinds(findings: &Value) -> Vec<&str> {
    findings.as_array().into_iter().flatten().map(|finding| finding["kind"].as_str().unwrap()).collect()
}

/// Waits until the command exits with 1 and reports exactly these problems.
async fn wait_problems(set: &StatefulSet, status: &str, problems: &[&str]) -> Value {
    wait_for(&format!("the cluster to be {status}"), async || match exit_and_json(&set.ctl("status")) {
        (1, report) if report["status"] == status && kinds(&report["problems"]) == problems => Ok(report),
        other => Err(format!("{other:?}")),
    })
    .await
}

#[tokio::test]
async fn status_follows_a_cluster_from_bootstrap_through_an_outage() {
    run_long_test(2, async {
        let mut set = StatefulSet::new();
        assert_eq!(set.ctl("status").status.code(), Some(4));
        assert_eq!(set.ctl("status --wait --timeout 1s").status.code(), Some(4));
        set.start_nodes([0]);
        wait_problems(&set, "unhealthy", &["no_members"]).await;
        set.start_nodes([1, 2]);
        let report = set.wait_healthy(3);
        assert_eq!(report["shards"], json!({ "total": 4, "with_quorum": 4, "with_all_voters": 4 }));
        assert_eq!(report["tolerance"], json!({ "quorum": true, "nodes": 1, "zone": true, "region": false }));
        let (code, report) = exit_and_json(&set.ctl("status --nodes 4"));
        assert!(code == 1 && kinds(&report["problems"]).contains(&"nodes_missing"), "{report}");

        set.nodes[0].kill();
        let report = wait_problems(&set, "degraded", &["node_unreachable", "voters_missing"]).await;
        assert_eq!(
            (&report["problems"][0]["nodes"], &report["tolerance"]["nodes"]),
            (&json!(["kindred-0"]), &json!(0))
        );

        // A frozen node accepts connections and never answers.
        set.nodes[1].freeze();
        let report = wait_problems(&set, "unhealthy", &["no_quorum", "node_unreachable"]).await;
        assert_eq!((&report["problems"][0]["shards"], &report["stale"]), (&json!([1, 100, 101, 102]), &json!(true)));
        let waited = set.command(&[2], "status --wait --timeout 20s").output().unwrap();
        let screen = String::from_utf8_lossy(&waited.stdout);
        let is_unhealthy = screen.starts_with("The cluster is unhealthy, and users are affected.\n");
        assert!(waited.status.code() == Some(1) && is_unhealthy, "{waited:?}");
        assert!(screen.contains("no quorum: shards 1, 100, 101, 102") && screen.contains("disaster-recovery.md"));

        set.nodes[1].thaw();
        set.start_nodes([0]);
        assert_eq!(set.wait_healthy(3)["status"], "healthy");
    })
    .await;
}

#[tokio::test]
async fn incident_is_a_notice_and_a_differing_setting_is_a_problem() {
    run_long_test(2, async {
        let mut set = StatefulSet::start();
        set.json("incident open --message slow");
        let report = set.wait_healthy(3);
        assert_eq!(kinds(&report["notices"]), ["incident_open"]);
        assert_eq!(report["linking"]["open_incidents"], json!([{ "id": 1, "region": null, "message": "slow" }]));

        set.nodes[2].kill();
        set.start_with(2, "[tokens]\nissuer = \"https://other.example\"\n");
        let report = wait_problems(&set, "degraded", &["settings_differ"]).await;
        assert_eq!(report["problems"][0]["nodes"], json!(["kindred-2"]));
        assert_eq!(report["differing_settings"], json!(["tokens.issuer"]));
    })
    .await;
}

/// A healthy cluster in which every node has a replica of every shard, and three consecutive ones vote.
fn cluster(nodes: usize, shards: u32) -> pb::GetClusterStatusReply {
    let name = |node: usize| format!("a-rather-long-name-for-a-release-of-kindred-{node:03}");
    let node = |node| pb::NodeStanding {
        name: name(node),
        region: "eu".into(),
        state: pb::NodeState::Active.into(),
        replicas: shards,
        is_heard: true,
        ..Default::default()
    };
    let shard = |shard: u32| {
        let wanted: Vec<_> = (0..nodes.min(3)).map(|vote| name((shard as usize + vote) % nodes)).collect();
        let member = |node| pb::MemberStanding {
            votes: wanted.contains(&name(node)),
            node: name(node),
            is_heard: true,
            ..Default::default()
        };
        let members = (0..nodes).map(member).collect();
        let leader = wanted[0].clone();
        pb::ShardStanding { shard, region: "eu".into(), slots: 1, leader, members, wanted, ..Default::default() }
    };
    let details = |node| pb::NodeDetails { name: name(node), version: "1.0.0".into(), ..Default::default() };
    let topology = pb::GetTopologyReply {
        nodes: (0..nodes).map(node).collect(),
        shards: (100..100 + shards).map(shard).collect(),
        regions: vec![pb::RegionStanding { region: "eu".into(), voters: 3, ..Default::default() }],
        ..Default::default()
    };
    let nodes = (0..nodes).map(details).collect();
    pb::GetClusterStatusReply { topology: Some(topology), nodes, ..Default::default() }
}

#[test]
fn each_condition_has_its_level() {
    type Change = fn(&mut pb::GetTopologyReply);
    // Node 3 is the only learner of the only shard.
    let cases: [(Change, Level, &[&str]); 9] = [
        (|_| {}, Level::Healthy, &[]),
        (|t| t.shards[0].members[1].behind = 64, Level::Healthy, &[]),
        (|t| t.shards[0].members[1].behind = 65, Level::Degraded, &["node_catching_up", "voters_missing"]),
        (|t| _ = t.shards[0].members.pop(), Level::Degraded, &["node_catching_up"]),
        (|t| t.regions[0].voters = 5, Level::Degraded, &["voters_missing"]),
        (|t| _ = t.shards[0].wanted.pop(), Level::Degraded, &["membership_changing"]),
        (|t| t.nodes[3].set_state(pb::NodeState::Leaving), Level::Degraded, &["node_leaving"]),
        (|t| t.shards[0].members[0].lacks_keys = true, Level::Unhealthy, &["leader_lacks_keys"]),
        // The new shard of a split has no leader at first, and no accounts.
        (|t| t.shards.push(pb::ShardStanding { region: "eu".into(), ..Default::default() }), Level::Healthy, &[]),
    ];
    for (change, level, problems) in cases {
        let mut status = cluster(4, 1);
        change(status.topology.as_mut().unwrap());
        let report = Report::new(&status, None, None);
        let kinds: Vec<_> = report.problems.iter().map(|problem| problem.kind.as_str()).collect();
        assert_eq!((report.status, kinds.as_slice()), (level, problems), "{report}");
    }
}

#[test]
fn tolerance_below_the_policy_is_a_notice() {
    for (sites, survives, expected) in [
        (["eu ", "eu ", "eu "], pb::Survival::Region, Some("zone_loss_not_survived")),
        (["eu a", "eu a", "eu b"], pb::Survival::Zone, Some("zone_loss_not_survived")),
        (["eu a", "eu b", "eu c"], pb::Survival::Zone, None),
        (["eu a", "eu b", "us a"], pb::Survival::Region, Some("region_loss_not_survived")),
        (["eu ", "ap ", "us "], pb::Survival::Region, None),
    ] {
        let mut status = cluster(3, 1);
        let topology = status.topology.as_mut().unwrap();
        topology.regions[0].set_survives(survives);
        topology.regions.push(pb::RegionStanding { region: "us".into(), ..topology.regions[0].clone() });
        for (node, (region, zone)) in topology.nodes.iter_mut().zip(sites.map(|site| site.split_once(' ').unwrap())) {
            (node.region, node.zone) = (region.into(), zone.into());
        }
        let report = Report::new(&status, None, None);
        let notices: Vec<_> = report.notices.iter().map(|notice| notice.kind.as_str()).collect();
        assert_eq!((report.status, notices), (Level::Healthy, Vec::from_iter(expected)), "{report}");
    }
}

#[test]
fn new_cluster_is_degraded_until_its_nodes_and_version_are_recorded() {
    let mut status = pb::GetClusterStatusReply { cluster_version: 1, target_version: 2, ..cluster(3, 1) };
    status.nodes[0].cluster_version = 2;
    let nodes = &mut status.topology.as_mut().unwrap().nodes;
    let unregistered = nodes.split_off(1);
    let report = Report::new(&status, None, None);
    assert_eq!((report.status, report.problems[0].kind.as_str()), (Level::Degraded, "forming"), "{report}");
    assert_eq!(report.problems[0].nodes, Vec::from_iter(unregistered.iter().map(|node| node.name.clone())));

    status.topology.as_mut().unwrap().nodes.extend(unregistered);
    let report = Report::new(&status, None, None);
    assert_eq!(report.problems[0].message, "the cluster version is not recorded yet");
    assert_eq!(report.notices, [], "there is no upgrade to finalize");

    status.cluster_version = 2;
    assert_eq!(Report::new(&status, None, None).status, Level::Healthy);
}

/// Four nodes and one shard, which is assigned to its three voters.
fn partial_cluster() -> pb::GetClusterStatusReply {
    let mut status = cluster(4, 1);
    let topology = status.topology.as_mut().unwrap();
    let shard = &mut topology.shards[0];
    shard.members.retain(|member| member.votes);
    shard.assignment = Some(pb::ShardAssignment { voters: shard.wanted.clone(), ..Default::default() });
    topology.balance = Some(pb::Balance { is_balanced: true, ..Default::default() });
    status
}

#[test]
fn move_is_a_notice_until_the_members_match_the_assignment() {
    let mut status = partial_cluster();
    let check = |status: &pb::GetClusterStatusReply, pending: Option<&str>| {
        let report = Report::new(status, None, None);
        let notices: Vec<_> = report.notices.iter().map(|notice| notice.kind.as_str()).collect();
        assert_eq!(
            (report.status, notices),
            (Level::Healthy, Vec::from_iter(pending.map(|_| "rebalancing"))),
            "{report}"
        );
        let actual = pending_change(&status.topology.as_ref().unwrap().shards[0]).unwrap_or_default();
        assert!(pending.map_or(actual.is_empty(), |start| actual.starts_with(start)), "{actual}");
        report.to_string()
    };
    assert!(check(&status, None).contains("\nbalance    balanced\n"));

    fn shard(status: &mut pb::GetClusterStatusReply) -> &mut pb::ShardStanding {
        &mut status.topology.as_mut().unwrap().shards[0]
    }
    let topology = status.topology.as_mut().unwrap();
    topology.balance = Some(pb::Balance { moving: vec![100], ..Default::default() });
    let new = topology.nodes[3].name.clone();
    let assignment = shard(&mut status).assignment.as_mut().unwrap();
    (assignment.voters[2], assignment.joining) = (new.clone(), vec![new.clone()]);
    assert!(check(&status, Some("copying to")).contains(&format!("\ncopying    shard 100 to {new}\n")));
    let learner = pb::MemberStanding { node: new, is_heard: true, behind: 9_000, ..Default::default() };
    shard(&mut status).members.push(learner);
    check(&status, Some("copying to"));
    shard(&mut status).members[3].behind = 0;
    shard(&mut status).assignment.as_mut().unwrap().joining.clear();
    check(&status, Some("changing voters to"));
    shard(&mut status).members[3].votes = true;
    shard(&mut status).members[2].votes = false;
    check(&status, Some("removing from"));

    shard(&mut status).waits = "no other node can take over the vote".into();
    assert_eq!(Report::new(&status, None, None).problems[0].kind, "membership_changing");
    shard(&mut status).members[1].behind = 65;
    assert_eq!(Report::new(&status, None, None).problems[0].kind, "node_catching_up");
}

#[test]
fn single_node_is_healthy_only_if_no_more_are_expected() {
    let levels = [None, Some(3), Some(1)].map(|expected| Report::new(&cluster(1, 2), None, expected).status);
    assert_eq!(levels, [Level::Healthy, Level::Degraded, Level::Healthy]);
    // A larger cluster that was restored onto one node.
    let mut restored = cluster(1, 2);
    restored.topology.as_mut().unwrap().version += kindred_core::limits::INCARNATION_NUMBERS;
    let levels = [None, Some(3), Some(1)].map(|expected| Report::new(&restored, None, expected).status);
    assert_eq!(levels, [Level::Degraded, Level::Degraded, Level::Healthy]);
}

#[test]
fn large_cluster_with_many_problems_fits_on_one_screen() {
    let mut status = cluster(60, 500);
    let topology = status.topology.as_mut().unwrap();
    topology.shards[200..].iter_mut().for_each(|shard| shard.leader.clear());
    topology.shards[..200].iter_mut().flat_map(|shard| &mut shard.members[40..]).for_each(|m| m.is_heard = false);
    topology.nodes[50..].iter_mut().for_each(|node| node.is_heard = false);
    topology.nodes[0].set_state(pb::NodeState::Draining);
    let joining: Vec<_> = topology.nodes[..3].iter().map(|node| node.name.clone()).collect();
    let assignment = pb::ShardAssignment { voters: joining.clone(), joining, ..Default::default() };
    topology.shards[..4].iter_mut().for_each(|shard| shard.assignment = Some(assignment.clone()));
    topology.balance = Some(pb::Balance { moving: (100..104).collect(), ..Default::default() });
    for (number, node) in status.nodes.iter_mut().enumerate() {
        (node.commit, node.is_short_of_disk) = (format!("{number:07x}"), number % 2 == 0);
    }
    let incident = pb::Incident { id: 1, message: "\u{1b}[2J\n".repeat(60), ..Default::default() };
    let linking = pb::GetLinkingReply { incidents: vec![incident], ..Default::default() };
    let screens = [&status, &cluster(60, 500)].map(|status| Report::new(status, Some(&linking), None).to_string());
    for screen in &screens {
        assert!(screen.lines().count() <= SCREEN_LINES_MAX && !screen.contains('\u{1b}'), "{screen}");
        assert!(screen.lines().all(|line| line.chars().count() <= SCREEN_COLUMNS_MAX));
    }
    assert!(
        screens[0].lines().nth(2).unwrap().ends_with("no quorum: shards 300, 301, 302, 303, 304, 305 and 294 more")
    );
    assert!(screens[0].contains("…kindred-052") && screens[1].contains(r"\u{1b}[2J\n"));
}
