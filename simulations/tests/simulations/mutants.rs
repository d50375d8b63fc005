//! Checks that the mutant registry matches the source, and that a normal build contains no mutant.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use kindred_simulations::mutants::{Registry, directory};

const LIST: &str = "crates/core/src/mutants/mod.rs";

/// Bugs that the registry must cover. These strings equal the `listed` values in `simulations/mutants/*.toml`.
const REQUIRED_BUGS: [&str; 37] = [
    "link writes back a stale cached set",
    "link at the limit evicts the oldest",
    "read-modify-write without version check",
    "sessions keyed by a truncated hash",
    "re-link ends all sessions of the same platform",
    "a reported view deletes what it does not list",
    "retried unlink hits a re-linked session",
    "renewal bumps an account-wide generation",
    "old signing key dropped too early",
    "expiry by local clock in apply",
    "deposed leader's sweep commits unchecked",
    "snapshot without tombstones or without request results",
    "snapshot labelled one index late",
    "follower read written back",
    "not found → signed out",
    "unknown enum → signed out",
    "move copies before freeze",
    "move forgets tombstones",
    "two owners after a partition",
    "link lands after logout-others",
    "cancel and link both win",
    "provisional unlink answered as signed out",
    "recovery reuses a seq",
    "idle clock runs through an outage",
    "duplicate link on retry",
    "feed resumes from the latest",
    "feed applied out of order",
    "Bloom filter unconfirmed",
    "acknowledged before fsync",
    "vote saved after append",
    "read index reused",
    "lease timed from the reply",
    "shedding continuations first",
    "retry on another shard without the request id",
    "ghost link committed after the ticket died",
    "lease read during transfer",
    "new enum variant read by the old version as ended",
];

#[test]
fn every_required_bug_is_a_mutant_or_pending() {
    let registry = Registry::load(&directory()).unwrap();
    let listed = registry.mutants.iter().filter_map(|mutant| mutant.listed.as_deref());
    let waiting = registry.waiting.iter().map(|waiting| waiting.listed.as_str());
    assert_eq!(listed.chain(waiting).collect::<BTreeSet<_>>(), BTreeSet::from(REQUIRED_BUGS));
}

#[test]
fn registry_matches_source() {
    let registry = Registry::load(&directory()).unwrap();
    let described: BTreeSet<_> = registry.mutants.iter().map(|mutant| mutant.name.clone()).collect();
    assert_eq!(listed(), described, "{LIST} and simulations/mutants/*.toml differ");
    let sites = call_sites();
    for mutant in &registry.mutants {
        let declared: BTreeSet<_> = mutant.sites.iter().map(PathBuf::from).collect();
        assert!(!declared.is_empty(), "{} lists no sites", mutant.name);
        // `sites` may also list files that only call the mutated code.
        let found = sites.get(&mutant.name).cloned().unwrap_or_default();
        assert!(
            !found.is_empty() && found.is_subset(&declared),
            "{}: declared {declared:?}, found {found:?}",
            mutant.name
        );
        assert!(declared.iter().all(|path| text(path).contains("mutant!")), "{}: {declared:?}", mutant.name);
        assert!(!mutant.breaks.is_empty() && !mutant.found_by.is_empty(), "{}", mutant.name);
        let checks = ["passes", "not reached", "fooled", "bypassed"];
        assert!(checks.iter().any(|check| mutant.runtime_check.starts_with(check)), "{}", mutant.name);
    }
    for name in sites.keys() {
        assert!(described.contains(name), "the source refers to mutant {name}, which is not in the registry");
    }
}

#[test]
fn stand_ins_of_pending_mutants_exist() {
    let registry = Registry::load(&directory()).unwrap();
    for waiting in &registry.waiting {
        let exists = |name: &String| registry.mutants.iter().any(|mutant| mutant.name == *name);
        assert!(waiting.stand_in.as_ref().is_none_or(exists), "{waiting:?}");
    }
    assert!(registry.mutants.len() >= 36, "expected at least 36 mutants");
}

#[test]
#[cfg(not(kindred_mutants))]
fn normal_build_contains_no_mutant() {
    let binary = fs::read(env!("CARGO_BIN_EXE_sim")).unwrap();
    let names: Vec<_> = listed().into_iter().collect();
    assert_eq!(found_in(&binary, &names), Vec::<&str>::new());
    // Positive control for the search.
    assert_eq!(found_in(&binary, &["grpc-status".to_owned()]), ["grpc-status"]);
    assert!(kindred_simulations::mutants::activate(&names[0]).unwrap_err().contains("no mutants"));
}

/// The `names` that occur in `binary`. The search anchors on their dash, which is a rare byte in a binary.
#[cfg(not(kindred_mutants))]
fn found_in<'n>(binary: &[u8], names: &'n [String]) -> Vec<&'n str> {
    let names: Vec<(usize, &str)> = names.iter().map(|name| (name.find('-').expect("kebab case"), &**name)).collect();
    let dashes = binary.iter().enumerate().filter(|(_, byte)| **byte == b'-').map(|(at, _)| at);
    let mut found = BTreeSet::new();
    for at in dashes {
        for (dash, name) in &names {
            let start = at.checked_sub(*dash);
            if start.and_then(|start| binary.get(start..start + name.len())) == Some(name.as_bytes()) {
                found.insert(*name);
            }
        }
    }
    found.into_iter().collect()
}

/// The name of each mutant in `kindred-core`. Parsed from source, because a normal build omits the list.
fn listed() -> BTreeSet<String> {
    let source = text(Path::new(LIST));
    let names = source.lines().filter_map(|line| line.strip_prefix("    \"")?.strip_suffix("\","));
    names.map(str::to_owned).collect()
}

/// For each mutant, the product files with a hook that reaches it.
fn call_sites() -> BTreeMap<String, BTreeSet<PathBuf>> {
    let mut found: BTreeMap<String, BTreeSet<PathBuf>> = BTreeMap::new();
    for package in fs::read_dir(root().join("crates")).unwrap() {
        let files = sources(&package.unwrap().path().join("src"));
        let (bugs, product): (Vec<_>, Vec<_>) =
            files.iter().partition(|(path, _)| path.to_str().unwrap().contains("/mutants"));
        let functions: Vec<_> = bugs.iter().flat_map(|(_, text)| text.split("fn ").skip(1)).collect();
        for function in &functions {
            for (at, _) in function.match_indices("mutants::is(\"") {
                let name = function[at..].split('"').nth(1).unwrap();
                let callers = functions.iter().filter(|caller| calls(caller, function));
                let is_hook = |line: &str| line.contains("mutant!") && callers.clone().any(|it| calls(line, it));
                let hooked = product.iter().filter(|(_, text)| text.lines().any(is_hook));
                found.entry(name.to_owned()).or_default().extend(hooked.map(|(path, _)| path.clone()));
            }
        }
        for (path, text) in product {
            assert!(!text.contains("mutants::is("), "{}: move the bug to the crate's mutants module", path.display());
        }
    }
    found
}

/// Whether `code` names the function whose definition, after `fn `, is `function`.
fn calls(code: &str, function: &str) -> bool {
    let is_boundary = |c: char| !c.is_alphanumeric() && c != '_';
    let name = function.split(is_boundary).next().unwrap();
    code.match_indices(name).any(|(at, _)| {
        let before = &code[..at];
        let after = &code[at + name.len()..];
        (before.is_empty() || before.ends_with(is_boundary)) && after.starts_with(['(', ')', '<', ','])
    })
}

/// The Rust files under `path`, each with its path from the root.
fn sources(path: &Path) -> Vec<(PathBuf, String)> {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().flat_map(|entry| sources(&entry.unwrap().path())).collect();
    }
    let relative = path.strip_prefix(root()).unwrap();
    path.extension().filter(|it| *it == "rs").map(|_| (relative.to_owned(), text(relative))).into_iter().collect()
}

fn text(path: &Path) -> String {
    fs::read_to_string(root().join(path)).unwrap()
}

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap().to_owned()
}
