//! Validation and renewal count as activity. Idle sessions are warned and eventually swept.

use std::time::Duration;

use kindred_client::LinkedDevice;
use kindred_core::limits::{COMPANION_IDLE_MS, IDLE_WARNINGS_MS, SEEN_GRAIN_MS};
use kindred_wire::convert::raw;
use kindred_wire::pb::admin::v1::NamedSession;
use kindred_wire::pb::session::v1::{Question, ValidateRequest, ValidateStreamRequest};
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

/// Registers an account with three companions, whose records were last written so long ago by the nodes' clocks.
async fn companions_seen(cluster: &Cluster, ago_ms: i64) -> Vec<LinkedDevice> {
    let now_ms = cluster.env.clock.wall_ms();
    cluster.groups.set_wall_ms(now_ms.saturating_add_signed(-ago_ms));
    let mut phone = cluster.register("ann", "west").await;
    let mut companions = Vec::new();
    for _ in 0..3 {
        companions.push(cluster.link("west", &mut phone).await.0);
    }
    cluster.groups.set_wall_ms(now_ms);
    // Any report now changes the session's record.
    cluster.groups.advance_idle_clock(cluster.groups.account_shard("west", &phone.account), SEEN_GRAIN_MS);
    companions
}

#[tokio::test(start_paused = true)]
async fn only_sessions_with_an_old_record_are_reported() {
    let day_ms = SEEN_GRAIN_MS.cast_signed();
    // One report keeps the idle clock running. A record from the future was written by a wrong clock.
    for (ago_ms, reported) in [(day_ms / 2, 1), (day_ms, 3), (-2 * day_ms, 3)] {
        for is_streamed in [false, true] {
            let cluster = Cluster::start().await;
            let client = cluster.client(&["west"]);
            let companions = companions_seen(&cluster, ago_ms).await;
            for device in &companions {
                if is_streamed {
                    let question = Question {
                        account: raw(device.account.as_bytes()),
                        session: raw(device.session.as_bytes()),
                        ..Question::default()
                    };
                    let message = ValidateStreamRequest { questions: vec![question], ..Default::default() };
                    client.validate_many(message).await.unwrap();
                } else {
                    client.renew_token(device, Audience::Edge, || 0, cluster.request()).await.unwrap();
                }
            }
            tokio::time::sleep(Duration::from_secs(60)).await;
            let listed = client.sessions(&companions[0].account, "").await.unwrap().sessions;
            let seen = listed.iter().filter(|session| session.seen_idle_ms >= SEEN_GRAIN_MS).count();
            assert_eq!(seen, reported, "seen {ago_ms} ms ago, streamed: {is_streamed}");
        }
    }
}

#[tokio::test(start_paused = true)]
async fn hourly_renewals_cost_one_write_per_shard() {
    let cluster = Cluster::start().await;
    let client = cluster.client(&["west"]);
    let companions = companions_seen(&cluster, 0).await;
    for _ in 0..2 {
        cluster.advance_wall(3_600_000);
        for device in &companions {
            client.renew_token(device, Audience::Edge, || 0, cluster.request()).await.unwrap();
            tokio::time::sleep(Duration::from_secs(60)).await;
        }
        assert_eq!(cluster.groups.take_leader_calls().iter().filter(|call| *call == "submit Touch").count(), 1);
    }
}
