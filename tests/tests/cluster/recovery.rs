//! `kindred recover` after two of three nodes are permanently lost.

use std::path::PathBuf;
use std::process::Output;

use kindred_client::Member;
use kindred_core::id::SessionId;
use kindred_tests::http::get;
use kindred_tests::people::{Level, validate};
use kindred_tests::{Cluster, Options, People, REGIONS, SOON, Told, eventually, kindred, story};
use serde_json::Value;

const SURVIVOR: usize = 1;

fn recover(cluster: &Cluster, args: &[&str]) -> Output {
    let config = cluster.nodes[SURVIVOR].config();
    kindred().unwrap().args(["recover", "--output", "json", "--config"]).arg(config).args(args).output().unwrap()
}

#[track_caller]
fn value(ran: &Output) -> Value {
    assert!(ran.status.success(), "{ran:?}");
    serde_json::from_slice(&ran.stdout).unwrap()
}

#[track_caller]
fn refused(ran: &Output, code: i32, why: &str) {
    let told = String::from_utf8_lossy(&ran.stderr);
    assert!(ran.status.code() == Some(code) && told.contains(why), "{ran:?}");
}

fn data(cluster: &Cluster, node: usize) -> PathBuf {
    cluster.nodes[node].config().with_file_name("data")
}

struct Household {
    phone: Member,
    sessions: Vec<SessionId>,
}

impl Household {
    async fn link(&mut self, people: &People, cluster: &Cluster, through: &[usize]) {
        let client = cluster.client(through).unwrap();
        let receipt = people.link(&mut self.phone, &client, &client).await.unwrap().receipt;
        assert_eq!(receipt.sessions_before, self.sessions, "a sibling is lost");
        self.sessions.push(receipt.session);
    }

    async fn is_valid(&self, cluster: &Cluster, nodes: &[usize]) {
        for node in nodes {
            let client = cluster.once(*node).unwrap();
            for session in &self.sessions {
                eventually(&format!("a verdict through {}", cluster.nodes[*node].name), SOON, async || match validate(
                    &client,
                    &self.phone.account,
                    session,
                    Level::Linearizable,
                )
                .await
                {
                    Told::Valid => Ok(()),
                    Told::SignedOut => panic!("{session} was reported as signed out"),
                    doubt => Err(format!("{doubt:?}")),
                })
                .await
                .unwrap();
            }
        }
    }
}

#[tokio::test]
async fn the_survivor_of_three_becomes_the_cluster_and_nobody_is_signed_out() {
    story(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let people = People::new(&all).await.unwrap();
        let phone = people.register(&all, "ann", REGIONS[0]).await.unwrap();
        let mut household = Household { sessions: vec![phone.session], phone };
        household.link(&people, &cluster, &[2, 0, 1]).await;
        cluster.level(&[0, 1, 2]).await.unwrap();
        refused(&recover(&cluster, &[]), 1, "is the node stopped?");

        // Two nodes are lost. One's data directory is set aside and returns after the recovery.
        cluster.kill_all();
        let kept = data(&cluster, 2).with_file_name("kept");
        std::fs::rename(data(&cluster, 2), &kept).unwrap();
        cluster.nodes[0].wipe().unwrap();

        let looked = value(&recover(&cluster, &[]));
        let name = people.cluster().to_string();
        assert_eq!((&looked["cluster"], &looked["whole"]), (&Value::from(&*name), &Value::from(false)));
        assert_eq!(looked["shards"].as_array().unwrap().len(), cluster.map().shards().len());
        refused(&recover(&cluster, &["--accept-loss", "another"]), 2, &name);
        let with_another = value(&recover(&cluster, &["--also", kept.to_str().unwrap()]));
        assert_eq!(with_another["whole"], true, "two of three would have been enough");

        let done = value(&recover(&cluster, &["--accept-loss", &name]));
        assert_eq!((&done["incarnation"], &done["accounts"], &done["missing"]), (&1.into(), &1.into(), &0.into()));
        cluster.nodes[SURVIVOR].spawn().unwrap();
        household.is_valid(&cluster, &[SURVIVOR]).await;
        household.link(&people, &cluster, &[SURVIVOR]).await;

        // Empty replacement nodes join under the old names.
        for node in [0, 2] {
            cluster.nodes[node].spawn().unwrap();
        }
        cluster.serves().await.unwrap();
        cluster.level(&[0, 1, 2]).await.unwrap();
        household.link(&people, &cluster, &[2, 1]).await;
        household.is_valid(&cluster, &[0, 1, 2]).await;

        // The old data directory is fenced, and the node reports why.
        cluster.nodes[2].kill();
        cluster.nodes[2].wipe().unwrap();
        std::fs::rename(&kept, data(&cluster, 2)).unwrap();
        cluster.nodes[2].spawn().unwrap();
        let port = cluster.nodes[2].operations.clone();
        eventually("the old data directory to be fenced", SOON, async || match get(&port, "/readyz").await? {
            (503, body) if body.contains("recovered without this data directory") => Ok(()),
            (code, body) => Err(format!("{code} {body}")),
        })
        .await
        .unwrap();
        household.link(&people, &cluster, &[0, 1]).await;
        household.is_valid(&cluster, &[0, 1]).await;
    })
    .await;
}
