//! The shipped binary contains none of the mutants that the simulator uses.

use std::fs;
use std::path::Path;
use std::process::Command;

#[test]
fn shipped_binary_contains_no_mutant() {
    let list = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().join("crates/core/src/mutants/mod.rs");
    let list = fs::read_to_string(list).unwrap();
    let names = list.lines().filter_map(|line| line.trim().strip_prefix('"')?.strip_suffix("\","));
    let names: Vec<&str> = names.collect();
    assert!(names.len() >= 36, "cannot parse the list of mutants: {names:?}");
    let binary = kindred_tests::binary().unwrap();
    let search = |lines: &str| {
        let output = Command::new("grep").env("LC_ALL", "C").args(["-aoF", lines]).arg(&binary).output().unwrap();
        assert!(output.stderr.is_empty(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    };
    assert_eq!(search(&names.join("\n")), "");
    assert!(!search("grpc-status").is_empty(), "the search misses a string that must be present");
}
