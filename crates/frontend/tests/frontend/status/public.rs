//! GetSummary and Diagnose.

use kindred_wire::pb::status::v1::{self as pb, Cause, Condition};
use kindred_wire::reason::Reason;
use kindred_wire::status::metadata;

use super::*;

/// Makes `count` attempts to link from the north region, each for its own account.
async fn attempt_links(cluster: &Cluster, count: usize, app_version: &str) {
    let client = cluster.no_retry("north");
    for _ in 0..count {
        if let Ok(companion) = Companion::open(cluster, &client, cluster.device(), app_version).await {
            let mut phone = cluster.register(&cluster.request().to_string(), "north").await;
            companion.link(cluster, &mut phone).await.unwrap();
        }
    }
    // Lets the cached snapshots expire.
    pass(cluster, 2_000).await;
}

#[tokio::test(start_paused = true)]
async fn the_summary_follows_the_traffic_and_is_cached_briefly() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["west"]);
    let check = async |condition: Condition, phrase: &str| {
        let summary = client.health_summary().await.unwrap();
        assert!(summary.condition() == condition && summary.message.contains(phrase), "{summary:?}");
        assert!(!summary.message.contains("evil"), "{summary:?}");
        assert_eq!(summary.server_time_ms, cluster.env.clock.wall_ms());
        summary
    };
    check(Condition::Unspecified, "not enough users").await;
    attempt_links(&cluster, 10, "1.0").await;
    check(Condition::Operational, "working normally").await;
    roll_out(&cluster, requiring_version("2.0"));
    attempt_links(&cluster, 30, "see evil.example").await;
    assert!(!check(Condition::Degraded, "Some attempts").await.is_partial);

    let request = cluster.request();
    let message = "We are on it".to_owned();
    let region = Some(cluster.groups.region("east"));
    cluster.groups.change_linking(LinkingStep::OpenIncident { request, region, message, tickets_per_second: 100 });
    cluster.groups.disconnect("b");
    cluster.advance(1_000);
    assert!(check(Condition::Degraded, "Some attempts").await.incidents.is_empty());
    cluster.advance(1_000);
    let summary = check(Condition::Degraded, "declared an incident").await;
    let incident = pb::IncidentNotice { id: 1, region: "east".into(), message: "We are on it".into() };
    assert_eq!((summary.is_partial, summary.incidents), (true, vec![incident]));
}

#[tokio::test(start_paused = true)]
async fn diagnose_names_a_fresh_fault_and_forgets_a_past_one() {
    let cluster = Cluster::start().await;
    let report = pb::DiagnoseRequest {
        stage: pb::Stage::Open.into(),
        error: "TIMEOUT".into(),
        platform: "web".into(),
        app_version: " 1.0\n".into(),
        ..Default::default()
    };
    let client = cluster.client(&["north"]);
    let cause = async |report: &pb::DiagnoseRequest| client.diagnose(report.clone()).await.unwrap().cause();
    assert_eq!(cause(&report).await, Cause::Unknown);
    attempt_links(&cluster, 40, "1.0").await;
    assert_eq!(cause(&report).await, Cause::LocalNetwork);

    roll_out(&cluster, requiring_version("2.0"));
    attempt_links(&cluster, 60, "1.0").await;
    let outdated = pb::DiagnoseRequest { error: "CLIENT_OUTDATED".into(), policy_version: Some(1), ..report.clone() };
    assert_eq!(cause(&outdated).await, Cause::Rollout);

    let request = cluster.request();
    let action = kindred_core::linking::RolloutAction::RollBack;
    cluster.groups.change_linking(LinkingStep::Change { request, rollout: 1, action, note: String::new() });
    pass(&cluster, 50_000).await;
    attempt_links(&cluster, 100, "1.0").await;
    assert_eq!(cause(&report).await, Cause::LocalNetwork);
    assert_eq!(client.health_summary().await.unwrap().condition(), Condition::Degraded, "it is only recovering");
    pass(&cluster, 120_000).await;
    attempt_links(&cluster, 30, "1.0").await;
    assert_eq!(client.health_summary().await.unwrap().condition(), Condition::Operational);
}

#[tokio::test(start_paused = true)]
async fn diagnose_limits_new_reports_and_still_answers_known_ones() {
    let cluster = Cluster::start().await;
    attempt_links(&cluster, 40, "1.0").await;
    let client = cluster.no_retry("north");
    let report = |version: u32, offset_ms: i64| pb::DiagnoseRequest {
        error: "TIMEOUT".into(),
        app_version: format!("1.{version}"),
        clock_offset_ms: Some(offset_ms),
        ..Default::default()
    };
    let first = client.diagnose(report(0, 0)).await.unwrap();
    for version in 1..=100 {
        let _ = client.diagnose(report(version, 0)).await;
    }
    let error = client.diagnose(report(101, 0)).await.unwrap_err();
    assert_eq!(error.reason(), Some(Reason::Overloaded));
    assert_eq!(metadata(error.status().unwrap())["scope"], "node");
    assert!(error.retry_after() > Some(Duration::ZERO), "{error}");
    assert_eq!(client.diagnose(report(0, 7)).await.unwrap(), first);
    cluster.advance(1_000);
    client.diagnose(report(101, 0)).await.unwrap();
}
