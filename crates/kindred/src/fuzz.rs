//! Fuzz tests for files and arguments: each parser must return a value or a descriptive error, and never panic.

use std::path::Path;

use kindred_cli::config::{Config, Overrides};
use kindred_cli::keys::{KeyFile, account_id, session_id};
use kindred_cli::region_keys::KekFile;
use kindred_test_support::fuzz;

use crate::ctl::file::Reader;
use crate::ctl::file::tests::complete_file;
use crate::ctl::import::Progress;
use crate::phone::view;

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

/// Writes each mutation of a valid input to a file and passes the file to `read`.
fn fuzz_file(seed: u64, valid: &[u8], rounds: usize, read: impl Fn(&Path) -> anyhow::Result<()>) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("file");
    std::fs::write(&path, valid).unwrap();
    read(&path).unwrap();
    fuzz::run(seed, vec![valid.to_vec()], rounds, |bytes| {
        std::fs::write(&path, bytes).unwrap();
        if let Err(error) = read(&path) {
            assert!(!format!("{error:#}").is_empty());
        }
    });
}

#[test]
fn config_files() {
    fuzz_file(1, CONFIG.as_bytes(), 500, |path| Config::load(path, Overrides::default()).map(drop));
}

#[test]
fn kek_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("keys");
    KekFile::generate(&["eu".to_owned(), "us".to_owned()], &kindred_client::env::real()).write(&path).unwrap();
    let valid = std::fs::read(&path).unwrap();
    fuzz_file(2, &valid, 500, |path| KekFile::parse(&std::fs::read_to_string(path)?).map(drop));
}

#[test]
fn device_key_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("phone.json");
    KeyFile::open_or_create(&path).unwrap().begin("unlink a").unwrap();
    let valid = std::fs::read(&path).unwrap();
    fuzz_file(4, &valid, 500, |path| {
        let file = KeyFile::open(path)?;
        let _ = (file.secret(), file.account(), file.session());
        Ok(())
    });
}

#[test]
fn export_files() {
    let dir = tempfile::tempdir().unwrap();
    let valid = std::fs::read(complete_file(dir.path())).unwrap();
    fuzz_file(5, &valid, 500, |path| {
        let is_unchanged = std::fs::read(path)? == valid;
        let extent = Reader::open(path)?.read_all()?;
        // The trailer's checksum covers every byte before it.
        assert!(is_unchanged || !extent.is_complete, "a corrupt export was accepted as complete");
        assert!(!extent.is_complete || extent.offset == valid.len() as u64, "a complete file has unread bytes");
        Ok(())
    });
}

#[test]
fn view_files() {
    let saved = format!(
        r#"{{ "account": "ann", "set_version": 2, "set_digest": "{}", "sessions": {{ "{}": 1, "{}": 2 }} }}"#,
        "07".repeat(32),
        "01".repeat(16),
        "02".repeat(16),
    );
    fuzz::run_text(7, &[&saved], 2_000, |text| {
        if let Ok((_, (_, digest, sessions))) = view::parse(text) {
            assert!(text.to_lowercase().contains(&digest.to_string()) && sessions.len() <= text.len() / 32);
        }
    });
}

#[test]
fn import_checkpoints() {
    let saved =
        r#"{ "export_id": "07", "cluster": "08", "pages": 3, "installed": 190, "again": 1, "refused": { "X": 1 } }"#;
    let read = |text: &str| Progress::read(text).map(|progress| progress.total());
    assert_eq!(read(saved).unwrap(), 192);
    fuzz::run_text(10, &[saved], 2_000, |text| {
        if let Err(error) = read(text) {
            assert!(!format!("{error:#}").is_empty());
        }
    });
}

#[test]
fn command_line_ids() {
    fuzz::run_text(6, &["ann", "0x616e6e", "0x", &"33".repeat(16), ""], 2_000, |text| {
        if let Ok(id) = account_id(text) {
            assert!((1..=64).contains(&id.as_bytes().len()));
            assert_eq!(account_id(&id.to_string()).unwrap(), id);
        }
        if let Ok(id) = session_id(text) {
            assert!(kindred_wire::pasted::clean(text).to_lowercase().contains(&id.to_string()));
            assert_eq!(session_id(&id.to_string()).unwrap(), id);
        }
    });
}
