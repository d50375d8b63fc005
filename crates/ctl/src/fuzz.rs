//! Fuzz tests: each parser must return a value or a descriptive error, and never panic.

use kindred_test_support::fuzz;

use crate::file::Reader;
use crate::file::tests::complete_file;
use crate::import::Progress;

#[test]
fn export_files() {
    let dir = tempfile::tempdir().unwrap();
    let valid = std::fs::read(complete_file(dir.path())).unwrap();
    fuzz::run_file(5, &valid, 500, |path| {
        let is_unchanged = std::fs::read(path)? == valid;
        let extent = Reader::open(path)?.read_all()?;
        // The trailer's checksum covers every byte before it.
        assert!(is_unchanged || !extent.is_complete, "a corrupt export was accepted as complete");
        assert!(!extent.is_complete || extent.offset == valid.len() as u64, "a complete file has unread bytes");
        Ok(())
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
