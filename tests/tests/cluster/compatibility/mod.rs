//! What each release wrote still opens.

mod export;
pub mod fixtures;
mod logs;
mod migration;
mod partial_placement;
mod restore;
mod version_1;
mod version_2;
mod version_3;
mod version_4;

use std::sync::Arc;

use kindred_client::gateway::Options;
use kindred_client::{Client, Gateway, Verdict, env};
use kindred_core::env::{Clock, Env};
use kindred_tests::cluster::make_certificates;
use kindred_tests::dev::DevCluster;
use kindred_tests::{REGIONS, kindred};
use kindred_wire::net::Tcp;
use tokio::net::TcpListener;

use self::fixtures::{Fixtures, assert_contains};

const RELEASES: [&str; 4] = ["0.1.0", "0.2.0", "0.3.0", "0.4.0"];

/// Checks the accounts, keys and shards that the fixtures of every release have.
fn assert_content(fixtures: &Fixtures, dev: &DevCluster) {
    for command in ["show", "timeline"] {
        let answers = fixtures.answers(command);
        assert!(answers.len() >= 9);
        for expected in answers {
            let actual =
                fixtures.json(dev, &format!("ctl account {} {command}", expected["account"].as_str().unwrap()));
            assert_contains(&actual, &expected, &["locked_for_ms", "ready_in_ms", "expires_in_ms"]);
        }
    }
    assert_contains(&fixtures.json(dev, "ctl keys list"), &fixtures.answers("keys")[0], &["changes_after_ms"]);
    let shards = fixtures.json(dev, "ctl shard list")["shards"].as_array().unwrap().clone();
    assert_eq!(shards.iter().filter(|shard| shard["region"] == "amsterdam").count(), 2, "the split shard: {shards:?}");

    let listed = fixtures.json(dev, "phone --keys devices/alice.json list");
    let sessions: Vec<_> = listed["sessions"].as_array().unwrap().iter().map(|s| s["session"].clone()).collect();
    assert_eq!(sessions, ["alice", "alice-tablet", "alice-watch"].map(|device| fixtures.session(device)));
    // The laptop's tombstone is in an SST file. The desktop's and the lock are only in the write-ahead log.
    for (device, reason) in [
        ("alice-laptop", "USER_UNLINKED_FROM_PRIMARY"),
        ("alice-desktop", "USER_UNLINKED_FROM_PRIMARY"),
        ("carol-laptop", "ACCOUNT_DELETED"),
        ("dave-laptop", "ACCOUNT_LOCKED"),
    ] {
        fixtures.assert_refused(dev, &format!("token --keys devices/{device}.json"), reason);
    }
    fixtures.assert_refused(dev, "phone --keys devices/another.json register carol", "ACCOUNT_EXISTS");
}

#[test]
fn released_configuration_files_are_valid() {
    RELEASES.map(Fixtures::copy).iter().for_each(assert_configuration_is_valid);
}

fn assert_configuration_is_valid(fixtures: &Fixtures) {
    make_certificates(&fixtures.path("cluster/tls")).unwrap();
    // The changelog has operators remove this section.
    let every_key = fixtures.text("every-key.toml");
    let sections = every_key.split("\n\n").filter(|section| !section.starts_with("[upgrade]"));
    std::fs::write(fixtures.path("every-key.toml"), sections.collect::<Vec<_>>().join("\n\n")).unwrap();
    let written_by_dev = REGIONS.map(|region| format!("cluster/{region}-0/kindred.toml"));
    for file in written_by_dev.iter().map(String::as_str).chain(["every-key.toml"]) {
        let output =
            kindred().unwrap().current_dir(&fixtures.dir).args(["serve", "--check", "--config", file]).output();
        assert!(output.as_ref().unwrap().status.success(), "{file}: {output:?}");
    }
}

/// A clock that stands still at this Unix time in milliseconds.
struct StoppedClock(u64);

impl Clock for StoppedClock {
    fn monotonic_ms(&self) -> u64 {
        0
    }

    fn wall_ms(&self) -> u64 {
        self.0
    }
}

#[tokio::test]
async fn released_gateway_state_decides_without_a_node() {
    // Two unlinked sessions and two of a deleted account, and from 0.3.0 on three more primaries. Release 0.4.0 adds
    // the sessions that have expired or were ended by the backend, the provider's logins and a joined device.
    let revoked: [usize; RELEASES.len()] = [4, 4, 7, 13];
    for (release, revoked) in RELEASES.into_iter().zip(revoked) {
        assert_gateway_state_decides(&Fixtures::copy(release), revoked).await;
    }
}

#[tokio::test]
async fn released_gateway_state_keeps_a_lock() {
    let fixtures = Fixtures::copy("0.4.0");
    let (gateway, _node) = start_gateway(&fixtures).await;
    let verdict = gateway.check(&fixtures.text("expected/dave-laptop.jwt"));
    assert!(matches!(verdict, Verdict::Stale(_)), "{verdict:?}");
}

/// Starts a gateway on the release's state, an hour after it was saved. Returns it with its node, which never answers.
async fn start_gateway(fixtures: &Fixtures) -> (Gateway, TcpListener) {
    let an_hour_later_s = fixtures.text("expected/time").parse::<u64>().unwrap() + 3_600;
    let env = Env { clock: Arc::new(StoppedClock(an_hour_later_s * 1_000)), ..env::real() };
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::connect(Arc::new(Tcp), &[silent.local_addr().unwrap().to_string()]).unwrap();
    let options = Options { file: Some(fixtures.path("gateway.state")), ..Options::default() };
    let gateway = Gateway::start(&client, &env, options).unwrap();
    tokio::time::timeout(kindred_tests::WAIT_TIMEOUT, gateway.ready()).await.unwrap();
    (gateway, silent)
}

async fn assert_gateway_state_decides(fixtures: &Fixtures, revoked: usize) {
    let (gateway, _node) = start_gateway(fixtures).await;
    let check = |device: &str| match gateway.check(&fixtures.text(&format!("expected/{device}.jwt"))) {
        Verdict::Valid(session) => Ok(session.id.to_string()),
        Verdict::SignedOut(ended) => Err(ended.session.to_string()),
        other => panic!("{device}: {other:?}"),
    };
    assert_eq!(check("alice-tablet"), Ok(fixtures.session("alice-tablet")));
    assert_eq!(check("alice-desktop"), Err(fixtures.session("alice-desktop")));
    assert_eq!(gateway.status().revoked, revoked);
}
