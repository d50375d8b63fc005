//! Validation and renewal count as activity. Idle sessions are warned and eventually swept.

use std::time::Duration;

use kindred_client::LinkedDevice;
use kindred_core::limits::{COMPANION_IDLE_MS, IDLE_WARNINGS_MS};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::NamedSession;
use kindred_wire::pb::session::v1::ValidateRequest;
use kindred_wire::token::Audience;

use crate::support::{Cluster, OPS};

#[tokio::test(start_paused = true)]
async fn only_session_idle_after_warning_expires() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["east"]);
    let operator = cluster.client(&[OPS]);
    let mut phone = cluster.register("ann", "west").await;
    let mut companions = Vec::new();
    for _ in 0..3 {
        companions.push(cluster.link("west", &mut phone).await.0);
    }
    let named =
        |of: &LinkedDevice| NamedSession { account: raw(of.account.as_bytes()), session: raw(of.session.as_bytes()) };
    let warnings_after = async |idle_ms| {
        // With time paused, this returns once all other tasks are idle.
        tokio::time::sleep(Duration::from_secs(60)).await;
        cluster.groups.advance_idle_clock(cluster.groups.account_shard("west", &phone.account), idle_ms);
        operator.sweep_sessions(companions.iter().map(named).collect()).await.unwrap();
        let listed = client.sessions(&phone.account, "").await.unwrap().sessions;
        listed.iter().skip(1).map(|session| session.idle_warnings).collect::<Vec<_>>()
    };
    let [first_ms, second_ms] = IDLE_WARNINGS_MS;
    assert_eq!(warnings_after(COMPANION_IDLE_MS - first_ms).await, [1, 1, 1]);

    let NamedSession { account, session } = named(&companions[0]);
    client.validate(ValidateRequest { account, session, ..ValidateRequest::default() }).await.unwrap();
    client.renew_token(&companions[1], Audience::Edge, || 0, cluster.request()).await.unwrap();
    assert_eq!(warnings_after(first_ms - second_ms).await, [0, 0, 2]);
    assert_eq!(warnings_after(second_ms).await, [0, 0]);
}
