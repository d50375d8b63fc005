//! Fuzz tests: each parser must return a value or a descriptive error, and never panic.

use kindred_test_support::fuzz;

use crate::region_keys::KekFile;
use crate::{Config, Overrides};

const CONFIG: &str = r#"
    [node]
    name = "a"
    region = "eu"
    zone = "eu-1"
    address = "127.0.0.1:1"
    data_dir = "/tmp/a"
    worker_threads = 2
    [listen]
    gateway = "127.0.0.1:7400"
    [cluster]
    regions = ["eu", "us"]
    shards_per_region = 2
    key_encryption_key = "/tmp/kek"
    [tls]
    mode = "plaintext"
    [cluster.peers]
    a = "127.0.0.1:1"
    [tokens]
    issuer = "https://id.example"
    [limits]
    [raft]
    heartbeat_ms = 75
    [placement]
    replace_after_ms = 60000
    [telemetry]
    log = "info"
"#;

#[test]
fn config_files() {
    fuzz::run_file(1, CONFIG.as_bytes(), 500, |path| Config::load(path, Overrides::default()).map(drop));
}

#[test]
fn kek_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys");
    KekFile::generate(&["eu".to_owned(), "us".to_owned()], &kindred_client::env::real()).write(&path).unwrap();
    let valid = std::fs::read(&path).unwrap();
    fuzz::run_file(2, &valid, 500, |path| KekFile::parse(&std::fs::read_to_string(path)?).map(drop));
}
