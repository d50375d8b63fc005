//! Adding and decommissioning nodes with `kindred ctl` while devices link, and duplicate node names.

use std::process::{Command, Output};

use kindred_client::Member;
use kindred_core::id::SessionId;
use kindred_tests::cluster::NEWCOMER;
use kindred_tests::http::get;
use kindred_tests::people::verdict;
use kindred_tests::{Cluster, Options, People, REGIONS, SOON, Told, eventually, kindred, story};
use serde_json::Value;

/// Maximum links during the decommission, to stay within the companion limit.
const COMPANIONS: usize = 60;

fn ctl(cluster: &Cluster, args: &[&str]) -> Command {
    let mut command = kindred().unwrap();
    command.arg("ctl").args(args).arg("--tls").arg(cluster.tls());
    command.args(["--output", "json", "--address", &cluster.nodes[0].gateway]);
    command
}

#[track_caller]
fn value(ran: &Output) -> Value {
    assert!(ran.status.success(), "{ran:?}");
    serde_json::from_slice(&ran.stdout).unwrap()
}

/// Returns the name and state of every node.
fn states(cluster: &Cluster) -> Vec<(String, String)> {
    let list = value(&ctl(cluster, &["node", "list"]).output().unwrap());
    let text = |node: &Value, key: &str| node[key].as_str().unwrap().to_owned();
    list["nodes"].as_array().unwrap().iter().map(|node| (text(node, "name"), text(node, "state"))).collect()
}

struct Household {
    phone: Member,
    sessions: Vec<SessionId>,
}

impl Household {
    async fn link(&mut self, people: &People, cluster: &Cluster) {
        let (companion, phone) = (cluster.client(&[1, 0]).unwrap(), cluster.client(&[0, 1]).unwrap());
        let receipt = people.link(&mut self.phone, &companion, &phone).await.unwrap().receipt;
        assert_eq!(receipt.sessions_before, self.sessions, "a sibling is lost");
        self.sessions.push(receipt.session);
    }
}

async fn registered(cluster: &Cluster) {
    eventually("three nodes to be registered", SOON, async || {
        let seen = states(cluster);
        if seen.len() == 3 { Ok(()) } else { Err(format!("{seen:?}")) }
    })
    .await
    .unwrap();
}

/// Waits until this one node is serving. A node that has lost its name never serves again.
async fn serves(cluster: &mut Cluster, node: usize) {
    eventually("the node to serve", SOON, async || cluster.nodes[node].check_health().await).await.unwrap();
}

/// Waits until `/readyz` fails with this reason.
async fn says(cluster: &Cluster, node: usize, why: &str) {
    let address = &cluster.nodes[node].operations;
    eventually(why, SOON, async || match get(address, "/readyz").await? {
        (503, body) if body.contains(why) => Ok(()),
        (code, body) => Err(format!("{code} {body}")),
    })
    .await
    .unwrap();
}

#[tokio::test]
async fn two_processes_of_one_name_do_not_take_the_place_from_each_other() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        registered(&cluster).await;
        cluster.imitate(2, 1).unwrap();
        says(&cluster, 3, "another process runs under this node's name").await;
        serves(&mut cluster, 2).await;

        // The duplicate takes over once the original is down, and keeps the name when the original restarts.
        cluster.nodes[2].kill();
        serves(&mut cluster, 3).await;
        cluster.nodes[2].spawn().unwrap();
        says(&cluster, 2, "another process has taken this node's name").await;
        serves(&mut cluster, 3).await;
        assert_eq!(states(&cluster).len(), 3);
    })
    .await;
}

#[tokio::test]
async fn a_node_comes_and_another_one_goes_and_nobody_notices() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&all).await.unwrap();
        let phone = people.register(&all, "ann", REGIONS[2]).await.unwrap();
        all.set_limit(&phone, 64, people.request()).await.unwrap();
        let mut household = Household { sessions: vec![phone.session], phone };
        household.link(&people, &cluster).await;

        // A cluster of three cannot lose a node.
        registered(&cluster).await;
        let refused = ctl(&cluster, &["node", "decommission", "chennai-0"]).output().unwrap();
        let told = String::from_utf8_lossy(&refused.stderr);
        assert!(refused.status.code() == Some(3) && told.contains("TOO_FEW_NODES (left 2, needed 3)"), "{refused:?}");

        // No existing configuration mentions the new node, and its own lists only one peer.
        cluster.add(REGIONS[0], 1).unwrap();
        cluster.serves().await.unwrap();
        household.link(&people, &cluster).await;

        let mut leave = ctl(&cluster, &["node", "decommission", "chennai-0"]);
        let left = tokio::task::spawn_blocking(move || leave.output().unwrap());
        while !left.is_finished() && household.sessions.len() < COMPANIONS {
            household.link(&people, &cluster).await;
        }
        assert_eq!(value(&left.await.unwrap())["state"], "gone");
        let mut gone = cluster.nodes.remove(2);
        gone.kill();

        cluster.level(&[0, 1, 2]).await.unwrap();
        household.link(&people, &cluster).await;
        for node in 0..3 {
            let client = cluster.once(node).unwrap();
            for session in &household.sessions {
                let told = verdict(&client, &household.phone.account, session).await.unwrap();
                assert_eq!(told, Told::Valid, "{session} through {}", cluster.nodes[node].name);
            }
        }
        let active = |name: &str| (name.to_owned(), "active".to_owned());
        let expected =
            [active("amsterdam-0"), active(NEWCOMER), active("boston-0"), ("chennai-0".into(), "gone".into())];
        assert_eq!(states(&cluster), expected);
        // A decommissioned name stays blocked until an operator releases it.
        let freed = value(&ctl(&cluster, &["node", "undrain", "chennai-0"]).output().unwrap());
        assert_eq!((&freed["state"], states(&cluster)), (&"forgotten".into(), expected[..3].to_vec()));
    })
    .await;
}
