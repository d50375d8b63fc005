//! What release 0.1.0 wrote still opens, and a program written against its client still runs.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::Arc;

use kindred_cli::cluster::StoredLayout;
use kindred_client::gateway::Options;
use kindred_client::{Client, Gateway, Verdict, env};
use kindred_core::env::{Clock, Env};
use kindred_tests::cluster::make_certificates;
use kindred_tests::dev::DevCluster;
use kindred_tests::{REGIONS, kindred, run_long_test, run_test};
use kindred_wire::net::Tcp;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::support::{json_output, temp_dir, wait_for};

/// Never edit that file.
#[allow(deprecated, dead_code, clippy::all)]
#[path = "../../../../crates/client/tests/client/compatibility/api-0.1.0.rs.in"]
#[rustfmt::skip]
mod released_program;

/// A private copy of `tests/fixtures/0.1.0`, which `scripts/write-fixtures` describes.
struct Fixtures(TempDir);

impl Fixtures {
    fn copy() -> Self {
        let dir = temp_dir();
        copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures/0.1.0"), dir.path());
        Self(dir)
    }

    fn path(&self, name: &str) -> PathBuf {
        self.0.path().join(name)
    }

    fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap().trim().to_owned()
    }

    /// The release's own answers to a `ctl` command, one per account.
    fn answers(&self, command: &str) -> Vec<Value> {
        let text = self.text(&format!("expected/{command}.jsonl"));
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn session(&self, device: &str) -> String {
        let file: Value = serde_json::from_str(&self.text(&format!("devices/{device}.json"))).unwrap();
        file["session"].as_str().unwrap().to_owned()
    }

    fn run(&self, dev: &DevCluster, command: &str) -> Output {
        let mut kindred = dev.command().unwrap();
        kindred.current_dir(&self.0).args(command.split(' ')).args(["--output", "json"]).output().unwrap()
    }

    fn json(&self, dev: &DevCluster, command: &str) -> Value {
        json_output(&self.run(dev, command))
    }

    #[track_caller]
    fn assert_refused(&self, dev: &DevCluster, command: &str, reason: &str) {
        let output = self.run(dev, command);
        assert!(output.status.code() == Some(3) && format!("{output:?}").contains(reason), "{command}: {output:?}");
    }
}

/// Copies a tree. Files become owner-only, as key files must be; Git does not keep that mode.
fn copy_dir(from: &Path, to: &Path) {
    std::fs::create_dir_all(to).unwrap();
    for entry in std::fs::read_dir(from).unwrap().map(Result::unwrap) {
        let target = to.join(entry.file_name());
        if entry.path().is_dir() {
            copy_dir(&entry.path(), &target);
        } else {
            std::fs::copy(entry.path(), &target).unwrap();
            std::fs::set_permissions(&target, std::fs::Permissions::from_mode(0o600)).unwrap();
        }
    }
}

/// Asserts that `actual` has everything in `expected`, apart from the `ignored` keys. It may have more keys.
#[track_caller]
fn assert_contains(actual: &Value, expected: &Value, ignored: &[&str]) {
    fn contains(actual: &Value, expected: &Value, ignored: &[&str]) -> bool {
        match (actual, expected) {
            (Value::Object(actual), Value::Object(expected)) => expected.iter().all(|(key, expected)| {
                actual.get(key).is_some_and(|actual| ignored.contains(&&**key) || contains(actual, expected, ignored))
            }),
            (Value::Array(actual), Value::Array(expected)) => {
                actual.len() == expected.len() && actual.iter().zip(expected).all(|(a, e)| contains(a, e, ignored))
            }
            _ => actual == expected,
        }
    }
    assert!(contains(actual, expected, ignored), "expected {expected}\nfound    {actual}");
}

/// Starts the fixtures' cluster on free ports.
async fn start(fixtures: &Fixtures) -> DevCluster {
    // Nodes first try the addresses in their stored registry. Hold those, so that no other test's listener gets them.
    for listen in StoredLayout::read(&fixtures.path("cluster")).unwrap().unwrap().addresses {
        if let Ok(listener) = TcpListener::bind(listen.node).await {
            tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        }
    }
    DevCluster::start(&["--port", "0", "--data", fixtures.path("cluster").to_str().unwrap()]).await.unwrap()
}

fn assert_content(fixtures: &Fixtures, dev: &DevCluster) {
    for command in ["show", "timeline"] {
        let answers = fixtures.answers(command);
        assert_eq!(answers.len(), 9);
        for expected in answers {
            let actual =
                fixtures.json(dev, &format!("ctl account {} {command}", expected["account"].as_str().unwrap()));
            assert_contains(&actual, &expected, &["locked_for_ms"]);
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

fn assert_p256_keys_are_refused(fixtures: &Fixtures, dev: &DevCluster) {
    for command in [
        "phone --keys refused.json --key-type p256 register zoe",
        "companion --keys refused.json",
        "phone --keys devices/bob.json rotate-key --key-type p256",
        "phone --keys devices/bob.json replace refused.json --companions keep",
        "ctl account bob replace-primary refused.json --companions keep",
        "ctl account bob why --device-key 026ff03b949241ce1dadd43519e6960e0a85b41a69a05c328103aa2bce1594ca16",
    ] {
        fixtures.assert_refused(dev, command, "only after an operator runs `kindred ctl upgrade finalize`");
    }
    assert!(!fixtures.text("devices/bob.json").contains("key_type"), "the release could no longer read the file");
}

fn assert_p256_keys_work(fixtures: &Fixtures, dev: &DevCluster) {
    // Another key gets the id, so the refused registration did not reserve it.
    fixtures.json(dev, "phone --keys zoe.json --key-type p256 register zoe");
    fixtures.json(dev, "phone --keys devices/bob.json rotate-key --key-type p256");
    for keys in ["zoe.json", "devices/bob.json"] {
        assert_eq!(fixtures.json(dev, &format!("phone --keys {keys} list"))["sessions"][0]["key_type"], "p256");
        fixtures.json(dev, &format!("token --keys {keys}"));
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_data_directories_open_and_finalize() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy();
        let dev = start(&fixtures).await;
        assert_content(&fixtures, &dev);
        let status = fixtures.json(&dev, "ctl upgrade status");
        assert!(status["cluster_version"] == 1 && status["finalized"] == false, "{status}");
        assert_p256_keys_are_refused(&fixtures, &dev);
        wait_for("the upgrade to be finalized", async || match fixtures.run(&dev, "ctl upgrade finalize") {
            output if output.status.success() => Ok(()),
            output => Err(format!("{output:?}")),
        })
        .await;
        dev.stop().await.unwrap();

        let dev = DevCluster::start(&["--data", fixtures.path("cluster").to_str().unwrap()]).await.unwrap();
        assert_eq!(fixtures.json(&dev, "ctl upgrade status")["finalized"], true);
        assert_content(&fixtures, &dev);
        // Renewing needs a device key, and a signing key that the key-encryption key has decrypted.
        for device in ["alice-tablet", "bob-laptop", "user1"] {
            let renewed = fixtures.json(&dev, &format!("token --keys devices/{device}.json"));
            assert!(renewed.to_string().contains(&fixtures.session(device)), "{renewed}");
        }
        let unlink = format!("phone --keys devices/bob.json unlink {}", fixtures.session("bob-laptop"));
        assert_eq!(fixtures.json(&dev, &unlink)["tombstone"]["set_version"], 3);
        assert_p256_keys_work(&fixtures, &dev);
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 1)]
async fn released_data_is_backed_up_and_restored_before_finalizing() {
    run_long_test(2, async {
        let fixtures = Fixtures::copy();
        let dev = start(&fixtures).await;
        fixtures.json(&dev, "ctl backup key --out backup.key");
        let saved = fixtures.json(&dev, "ctl backup save backups --backup-key backup.key");
        dev.stop().await.unwrap();
        for region in REGIONS {
            std::fs::remove_dir_all(fixtures.path(&format!("cluster/{region}-0/data"))).unwrap();
        }
        let mut restore = kindred().unwrap();
        restore.current_dir(&fixtures.0).args(["ctl", "backup", "restore", "backups", "--backup-key", "backup.key"]);
        restore.args(["--config", "cluster/boston-0/kindred.toml", "--output", "json", "--accept-loss"]);
        let restored = json_output(&restore.arg(saved["cluster"].as_str().unwrap()).output().unwrap());
        assert!(restored["accounts"] == 9 && restored["cluster_version"] == 1, "{restored}");

        let dev = DevCluster::start(&["--data", fixtures.path("cluster").to_str().unwrap()]).await.unwrap();
        assert_eq!(fixtures.json(&dev, "ctl upgrade status")["cluster_version"], 1, "a rollback is still possible");
        for expected in fixtures.answers("show") {
            let actual = fixtures.json(&dev, &format!("ctl account {} show", expected["account"].as_str().unwrap()));
            for key in ["home_region", "sessions", "companions", "companion_limit", "locked"] {
                assert_eq!(actual[key], expected[key], "{key} of {actual}");
            }
        }
        fixtures.json(&dev, "token --keys devices/alice-tablet.json");
        fixtures.assert_refused(&dev, "token --keys devices/alice-laptop.json", "USER_UNLINKED_FROM_PRIMARY");
        fixtures.assert_refused(&dev, "phone --keys devices/another.json register carol", "ACCOUNT_EXISTS");
        dev.stop().await.unwrap();
    })
    .await;
}

#[test]
fn released_configuration_files_are_valid() {
    let fixtures = Fixtures::copy();
    make_certificates(&fixtures.path("cluster/tls")).unwrap();
    let written_by_dev = REGIONS.map(|region| format!("cluster/{region}-0/kindred.toml"));
    for file in written_by_dev.iter().map(String::as_str).chain(["every-key.toml"]) {
        let output = kindred().unwrap().current_dir(&fixtures.0).args(["serve", "--check", "--config", file]).output();
        assert!(output.as_ref().unwrap().status.success(), "{file}: {output:?}");
    }
}

#[tokio::test]
async fn released_export_is_imported() {
    run_test(async {
        let (fixtures, dev) = (Fixtures::copy(), DevCluster::start(&["--port", "0"]).await.unwrap());
        let summary = fixtures.json(&dev, "ctl import accounts.export");
        assert!(summary["accounts"] == 9 && summary["installed"] == 9, "{summary}");
        for expected in fixtures.answers("show") {
            let actual = fixtures.json(&dev, &format!("ctl account {} show", expected["account"].as_str().unwrap()));
            for key in ["home_region", "sessions", "companions", "companion_limit", "set_version"] {
                assert_eq!(actual[key], expected[key], "{key} of {actual}");
            }
        }
        let why = fixtures.json(&dev, &format!("ctl account alice why {}", fixtures.session("alice-laptop")));
        assert!(why.to_string().contains("USER_UNLINKED_FROM_PRIMARY"), "{why}");
        dev.stop().await.unwrap();
    })
    .await;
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
    let fixtures = Fixtures::copy();
    let an_hour_later_s = fixtures.text("expected/time").parse::<u64>().unwrap() + 3_600;
    let env = Env { clock: Arc::new(StoppedClock(an_hour_later_s * 1_000)), ..env::real() };
    let silent = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = Client::connect(Arc::new(Tcp), &[silent.local_addr().unwrap().to_string()]).unwrap();
    let options = Options { file: Some(fixtures.path("gateway.state")), ..Options::default() };
    let gateway = Gateway::start(&client, &env, options).unwrap();

    let check = |device: &str| match gateway.check(&fixtures.text(&format!("expected/{device}.jwt"))) {
        Verdict::Valid(session) => Ok(session.id.to_string()),
        Verdict::SignedOut(ended) => Err(ended.session.to_string()),
        other => panic!("{device}: {other:?}"),
    };
    assert_eq!(check("alice-tablet"), Ok(fixtures.session("alice-tablet")));
    assert_eq!(check("alice-desktop"), Err(fixtures.session("alice-desktop")));
    assert_eq!(gateway.status().revoked, 4, "two unlinked sessions and two of a deleted account");
}

#[tokio::test]
async fn program_for_the_released_client_runs() {
    run_test(async {
        let dev = DevCluster::start(&["--port", "0"]).await.unwrap();
        released_program::run(&dev.addresses("gateway"), Path::new(dev.info["tls"].as_str().unwrap())).await;
        dev.stop().await.unwrap();
    })
    .await;
}
