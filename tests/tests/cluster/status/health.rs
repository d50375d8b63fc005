//! Pairing health on real processes: merged over nodes, with nodes down, and under invented app versions.

use kindred_client::{Client, Device, RetryPolicy};
use kindred_core::model::{Device as DeviceInfo, Requester};
use kindred_tests::http::get;
use kindred_tests::users::device_info;
use kindred_tests::{Cluster, REGIONS, TestUsers, run_test};
use kindred_wire::pb::status::v1::{Condition, Segment, Snapshot};
use kindred_wire::reason::Reason;

use crate::support::{TestAccount, client_as, start_with_stable_leaders, start_with_users, wait_for};

/// More than the 512 groups that a node counts by name in one interval.
const INVENTED: u64 = 600;
/// So many rounds of them exceed the limit of a snapshot too.
const ROUNDS_MAX: u64 = 4;

fn sum(snapshot: &Snapshot, count: impl Fn(&Segment) -> u64) -> u64 {
    snapshot.segments.iter().map(count).sum()
}

fn failures(snapshot: &Snapshot) -> u64 {
    sum(snapshot, |segment| segment.failures.iter().map(|failure| failure.count).sum())
}

async fn wait_health(operator: &Client, what: &str, holds: impl Fn(&Snapshot) -> bool) -> Snapshot {
    wait_for(what, async || {
        let snapshot = operator.health(0).await.map_err(|error| error.to_string())?;
        if holds(&snapshot) { Ok(snapshot) } else { Err(format!("{snapshot:?}")) }
    })
    .await
}

/// The samples of a metric on all nodes.
async fn samples(cluster: &Cluster, name: &str) -> Vec<String> {
    let mut lines = Vec::new();
    for node in &cluster.nodes {
        let (_, text) = get(&node.operations, "/metrics").await.unwrap();
        lines.extend(text.lines().filter(|line| line.starts_with(name)).map(str::to_owned));
    }
    lines
}

async fn metric_sum(cluster: &Cluster, name: &str, label: &str) -> u64 {
    let lines = samples(cluster, name).await.into_iter().filter(|line| line.contains(label));
    lines.map(|line| line.rsplit(' ').next().unwrap().parse::<u64>().unwrap()).sum()
}

#[tokio::test]
async fn counts_are_merged_and_survive_lost_nodes() {
    run_test(async {
        let mut cluster = start_with_stable_leaders().await;
        let all = cluster.client(&[0, 1, 2]).unwrap();
        let users = TestUsers::new(&all).await.unwrap();
        let operator = client_as(&cluster, "operator");
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        for node in 0..3 {
            account.link(&users, &cluster, &[node], &[(node + 1) % 3]).await;
        }
        all.unlink(&account.phone, &account.sessions[1], users.request_id()).await.unwrap();
        let abandoned = users.open(&cluster.client(&[1]).unwrap()).await.unwrap();
        // A client that signs for another cluster, and retries through every node.
        let broken = Device::new(&[7; 32], kindred_core::id::ClusterId([7; 16]));
        let requester = Requester { device: device_info("web"), location: String::new() };
        for node in [0, 1, 2].repeat(4) {
            let refused = cluster.client(&[node]).unwrap().open(&broken, &requester, users.request_id()).await;
            assert_eq!(refused.unwrap_err().reason(), Some(Reason::ProofInvalid));
        }

        wait_health(&operator, "the failure", |found| failures(found) > 0).await;
        // Repeats that were wrongly counted would arrive within a flush interval.
        tokio::time::sleep(std::time::Duration::from_millis(300)).await;
        let snapshot = operator.health(0).await.unwrap();
        assert_eq!((snapshot.nodes_reporting.len(), snapshot.nodes_missing.len(), failures(&snapshot)), (3, 0, 1));
        for region in REGIONS {
            let segment = snapshot.segments.iter().find(|segment| segment.region == region).unwrap();
            let funnel = [segment.opened, segment.scanned, segment.approved, segment.linked];
            assert_eq!(funnel, [1 + u64::from(region == REGIONS[1]), 1, 1, 1], "{snapshot:?}");
        }
        assert_eq!(snapshot.sign_outs, [("USER_UNLINKED_FROM_PRIMARY".to_owned(), 1)].into());
        assert_eq!(metric_sum(&cluster, "kindred_frontend_pairing_steps_total", "step=\"linked\"").await, 3);
        assert_eq!(metric_sum(&cluster, "kindred_frontend_pairing_failures_total", "PROOF_INVALID").await, 1);
        assert_eq!(metric_sum(&cluster, "kindred_frontend_pairing_stage_seconds_count", "\"link\"").await, 3);
        assert_eq!(metric_sum(&cluster, "kindred_frontend_sign_outs_total", "").await, 1);
        assert_eq!(all.health(0).await.unwrap_err().reason(), Some(Reason::CallerNotAllowed));

        // History is copied and stored every five seconds.
        tokio::time::sleep(std::time::Duration::from_secs(15)).await;
        cluster.nodes[2].kill();
        let partial = wait_health(&operator, "new leaders", |found| found.unavailable_regions.is_empty()).await;
        assert_eq!(partial.nodes_missing, [cluster.nodes[2].name.clone()]);
        assert_eq!(sum(&partial, |segment| segment.linked), 2);

        cluster.nodes[0].kill();
        wait_health(&operator, "the loss of the quorum", |found| found.unavailable_regions.len() == 3).await;
        let summary = wait_for("the public status, which is cached", async || {
            let summary = cluster.client(&[1]).unwrap().health_summary().await.unwrap();
            if summary.condition() == Condition::Outage { Ok(summary) } else { Err(summary.message) }
        })
        .await;
        assert!(summary.is_partial && summary.message.contains("cannot sign in"), "{summary:?}");
        let ticket = operator.ticket_status(&abandoned.qr.ticket().unwrap()).await.unwrap();
        assert_eq!((ticket.state.as_str(), ticket.is_stale), ("OPEN", true));

        // The last attempt finds a dead node, which says less than the survivor's refusal.
        let policy = RetryPolicy { attempts: 2, ..RetryPolicy::default() };
        let impatient = cluster.client(&[1, 2]).unwrap().with_retry_policy(policy);
        let refused = impatient.unlink(&account.phone, &account.sessions[2], users.request_id()).await;
        assert_eq!(refused.unwrap_err().reason(), Some(Reason::ShardUnavailable));

        // The survivor has copies of the others' history.
        let history = operator.health_history(3_600, 0).await.unwrap();
        assert_eq!(
            (sum(&history, |segment| segment.linked), failures(&history), history.nodes_missing.len()),
            (3, 1, 0)
        );

        // A restarted node reads its history and replays its log, and must not count those entries again.
        [0, 2].into_iter().for_each(|node| cluster.nodes[node].spawn().unwrap());
        cluster.wait_serving().await.unwrap();
        let restarted = wait_health(&operator, "all nodes", |found| found.nodes_missing.is_empty()).await;
        assert_eq!((sum(&restarted, |segment| segment.linked), &restarted.sign_outs), (3, &snapshot.sign_outs));
    })
    .await;
}

#[tokio::test]
async fn invented_versions_are_bounded_and_hide_no_real_one() {
    run_test(async {
        let (cluster, all, users) = start_with_users().await;
        let client = cluster.client(&[0]).unwrap();
        let operator = client_as(&cluster, "operator");
        let mut invented = 0;
        // A round may be spread over several intervals.
        while operator.health(0).await.unwrap().segments.iter().all(|segment| segment.app_version != "other") {
            assert!(invented < ROUNDS_MAX * INVENTED);
            for batch in invented / 10..(invented + INVENTED) / 10 {
                let opens = (0..10).map(async |number| {
                    let app_version = format!("\u{1b}[31m{batch}.{number}");
                    let device = DeviceInfo { platform: format!("p{batch}"), app_version, display_name: Vec::new() };
                    let requester = Requester { device, location: String::new() };
                    client.open(&users.new_device(), &requester, users.request_id()).await.unwrap();
                });
                futures::future::join_all(opens).await;
            }
            invented += INVENTED;
        }
        let mut account = TestAccount::new(users.register(&all, "ann", REGIONS[0]).await.unwrap());
        for _ in 0..3 {
            account.link(&users, &cluster, &[0], &[1]).await;
        }

        let snapshot = wait_health(&operator, "the links", |found| sum(found, |segment| segment.linked) == 3).await;
        assert_eq!(sum(&snapshot, |segment| segment.opened), invented + 3);
        let named = |app_version| snapshot.segments.iter().filter(move |segment| segment.app_version == app_version);
        assert!(named("other").map(|segment| segment.opened).sum::<u64>() > 0);
        assert_eq!(named("1.0").map(|segment| segment.linked).sum::<u64>(), 3);
        assert!(snapshot.segments.iter().all(|segment| !segment.app_version.contains('\u{1b}')));
        let series = samples(&cluster, "kindred_frontend_pairing_steps_total").await;
        assert!(series.iter().all(|line| line.contains("\"web\"") || line.contains("\"other\"")), "{series:?}");
    })
    .await;
}
