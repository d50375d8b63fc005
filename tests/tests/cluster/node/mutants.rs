//! The shipped binary contains none of the mutants that the simulator uses.

use std::fs;
use std::path::Path;

use regex::bytes::Regex;

#[test]
fn shipped_binary_contains_no_mutant() {
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("crates/core/src/mutants/mod.rs");
    let list = fs::read_to_string(list).unwrap();
    let names = list.lines().filter_map(|line| line.trim().strip_prefix('"')?.strip_suffix("\","));
    let names: Vec<&str> = names.collect();
    assert!(names.len() >= 36, "cannot parse the list of mutants: {names:?}");
    let binary = fs::read(kindred_tests::binary().unwrap()).unwrap();
    let search = |pattern: &str| -> Vec<String> {
        let pattern = Regex::new(pattern).unwrap();
        pattern.find_iter(&binary).map(|found| String::from_utf8_lossy(found.as_bytes()).into_owned()).collect()
    };
    assert_eq!(search(&names.join("|")), Vec::<String>::new());
    assert!(!search("grpc-status").is_empty(), "the search misses a string that must be present");
}
