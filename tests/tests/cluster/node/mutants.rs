//! The shipped binary contains none of the mutants that the simulator uses.

use std::fs;
use std::path::Path;

#[test]
fn shipped_binary_contains_no_mutant() {
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("crates/core/src/mutants/mod.rs");
    let list = fs::read_to_string(list).unwrap();
    let names = list.lines().filter_map(|line| line.trim().strip_prefix('"')?.strip_suffix("\","));
    let names: Vec<&str> = names.collect();
    assert!(names.len() >= 36, "cannot parse the list of mutants: {names:?}");
    let binary = fs::read(kindred_tests::binary().unwrap()).unwrap();
    let is_present = |name: &&&str| contains_name(&binary, name.as_bytes());
    assert_eq!(names.iter().filter(is_present).collect::<Vec<_>>(), Vec::<&&str>::new());
    assert!(contains_name(&binary, b"grpc-status"), "the search misses a string that must be present");
}

/// Substring search anchored on dashes: every name has one, and the binary has few.
fn contains_name(binary: &[u8], name: &[u8]) -> bool {
    let dash = name.iter().position(|byte| *byte == b'-').expect("kebab case");
    let is_at = |at: usize| at.checked_sub(dash).and_then(|from| binary.get(from..from + name.len())) == Some(name);
    binary.iter().enumerate().filter(|(_, byte)| **byte == b'-').any(|(at, _)| is_at(at))
}
