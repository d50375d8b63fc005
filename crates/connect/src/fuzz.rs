//! Fuzz tests: each parser must return a value or a descriptive error, and never panic.

use kindred_test_support::fuzz;

use crate::keys::{KeyFile, account_id, session_id};

#[test]
fn device_key_files() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("phone.json");
    KeyFile::open_or_create(&path).unwrap().begin("unlink a").unwrap();
    let valid = std::fs::read(&path).unwrap();
    fuzz::run_file(4, &valid, 500, |path| {
        let file = KeyFile::open(path)?;
        let _ = (file.secret(), file.account(), file.session());
        Ok(())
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
