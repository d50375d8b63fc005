//! The files that a release wrote, and commands that run on them.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Output;

use kindred_launcher::cluster::StoredLayout;
use kindred_tests::dev::DevCluster;
use serde_json::Value;
use tempfile::TempDir;
use tokio::net::TcpListener;

use crate::support::{json_output, temp_dir, wait_for};

/// A private copy of a release's directory in `tests/fixtures`, which `scripts/write-fixtures` describes.
pub struct Fixtures {
    pub dir: TempDir,
}

impl Fixtures {
    pub fn copy(release: &str) -> Self {
        let dir = temp_dir();
        copy_dir(&Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures").join(release), dir.path());
        Self { dir }
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    pub fn text(&self, name: &str) -> String {
        std::fs::read_to_string(self.path(name)).unwrap().trim().to_owned()
    }

    /// The release's own output, such as that of a `ctl` command for each account.
    pub fn answers(&self, command: &str) -> Vec<Value> {
        let text = self.text(&format!("expected/{command}.jsonl"));
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    pub fn session(&self, device: &str) -> String {
        let file: Value = serde_json::from_str(&self.text(&format!("devices/{device}.json"))).unwrap();
        file["session"].as_str().unwrap().to_owned()
    }

    pub fn run(&self, dev: &DevCluster, command: &str) -> Output {
        let mut kindred = dev.command().unwrap();
        kindred.current_dir(&self.dir).args(command.split(' ')).args(["--output", "json"]).output().unwrap()
    }

    pub fn json(&self, dev: &DevCluster, command: &str) -> Value {
        json_output(&self.run(dev, command))
    }

    /// Finalizes the upgrade as soon as the nodes allow it, and returns its status.
    pub async fn finalize(&self, dev: &DevCluster) -> Value {
        wait_for("the upgrade to be finalized", async || match self.run(dev, "ctl upgrade finalize") {
            output if output.status.success() => Ok(json_output(&output)),
            output => Err(format!("{output:?}")),
        })
        .await
    }

    /// Compares what both an import and a restore keep of each account, and one more key.
    pub fn assert_accounts(&self, dev: &DevCluster, other_key: &str) {
        self.assert_accounts_except(dev, other_key, &[]);
    }

    pub fn assert_accounts_except(&self, dev: &DevCluster, other_key: &str, skipped: &[&str]) {
        for expected in self.answers("show").iter().filter(|it| skipped.iter().all(|name| it["account"] != *name)) {
            let actual = self.json(dev, &format!("ctl account {} show", expected["account"].as_str().unwrap()));
            for key in ["home_region", "sessions", "companions", "companion_limit", other_key] {
                assert_eq!(actual[key], expected[key], "{key} of {actual}");
            }
        }
    }

    #[track_caller]
    pub fn assert_refused(&self, dev: &DevCluster, command: &str, reason: &str) {
        let output = self.run(dev, command);
        assert!(output.status.code() == Some(3) && format!("{output:?}").contains(reason), "{command}: {output:?}");
    }
}

/// Copies a tree. Files become owner-only, as key files must be; Git does not keep that mode.
pub fn copy_dir(from: &Path, to: &Path) {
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
pub fn assert_contains(actual: &Value, expected: &Value, ignored: &[&str]) {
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
pub async fn start(fixtures: &Fixtures) -> DevCluster {
    start_with(fixtures, &[]).await
}

/// Nodes first try the addresses in their stored registry. Holds those, so that no other test's listener gets them.
pub async fn hold_stored_addresses(fixtures: &Fixtures) {
    for listen in StoredLayout::read(&fixtures.path("cluster")).unwrap().unwrap().addresses {
        if let Ok(listener) = TcpListener::bind(listen.node).await {
            tokio::spawn(async move { while listener.accept().await.is_ok() {} });
        }
    }
}

pub async fn start_with(fixtures: &Fixtures, flags: &[&str]) -> DevCluster {
    hold_stored_addresses(fixtures).await;
    let data = fixtures.path("cluster");
    DevCluster::start(&[&["--port", "0", "--data", data.to_str().unwrap()], flags].concat()).await.unwrap()
}
