//! What operators and users are told while nodes are down.

use std::process::Command;

use kindred_client::Client;
use kindred_launcher::Signal;
use kindred_tests::{Cluster, Options, run_test, trace};

use crate::support::{KillOnDrop, ctl, net, wait_for};

fn first_node(cluster: &Cluster) -> Client {
    Client::connect(net(&cluster.tls_dir(), "operator"), &[cluster.nodes[0].gateway.clone()]).unwrap()
}

async fn wait_cause(operator: &Client, node: &str, cause: &str) {
    wait_for(cause, async || {
        let faults = operator.health(0).await.map_err(|error| error.to_string())?.faults;
        faults.iter().find(|it| it.subject == node && it.cause.contains(cause)).map(drop).ok_or(format!("{faults:?}"))
    })
    .await;
}

async fn wait_notices(operator: &Client, expected: &[&str]) {
    wait_for("the notices", async || {
        let incidents = operator.health_summary().await.map_err(|error| error.to_string())?.incidents;
        incidents.iter().map(|it| &it.message).eq(expected).then_some(()).ok_or(format!("{incidents:?}"))
    })
    .await;
}

#[tokio::test]
async fn a_failed_fdatasync_is_the_cause_both_while_the_node_is_down_and_after_its_return() {
    run_test(async {
        trace::check_strace().unwrap();
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let operator = first_node(&cluster);
        let name = cluster.nodes[2].name.clone();
        let mut strace = Command::new("strace");
        strace.args(["-f", "-qq", "-o", "/dev/null", "-e", "trace=fdatasync", "-e", "inject=fdatasync:error=EIO"]);
        let _strace = KillOnDrop(strace.arg(format!("-p{}", cluster.nodes[2].pid().unwrap())).spawn().unwrap());
        wait_for("the node to stop", async || {
            _ = ctl(&cluster, &["incident", "open", "--message", "A write"]).await;
            _ = ctl(&cluster, &["incident", "close"]).await;
            if cluster.nodes[2].is_running() { Err("it runs".to_owned()) } else { Ok(()) }
        })
        .await;
        wait_cause(&operator, &name, "could not write to its disk").await;

        cluster.nodes[2].spawn().unwrap();
        cluster.wait_serving().await.unwrap();
        wait_cause(&operator, &name, "could not write to its disk").await;
    })
    .await;
}

#[tokio::test]
async fn stopped_nodes_are_named_as_such_and_a_notice_can_be_withdrawn() {
    run_test(async {
        let cluster = Cluster::start(Options::default()).await.unwrap();
        let operator = first_node(&cluster);
        for node in &cluster.nodes[1..] {
            node.signal(Signal::TERM).unwrap();
            wait_cause(&operator, &node.name, "it was stopped").await;
        }
        ctl(&cluster, &["incident", "open", "--message", "We are on it."]).await.unwrap().unwrap();
        wait_notices(&operator, &["We are on it."]).await;
        ctl(&cluster, &["incident", "close"]).await.unwrap().unwrap();
        wait_notices(&operator, &[]).await;
    })
    .await;
}
