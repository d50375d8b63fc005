//! The specification in `kindred-model` shares data types with `kindred-core`, but none of its logic.

use std::collections::BTreeSet;

use regex_lite::Regex;

use crate::{assert_no_problems, files, without_comment};

/// Functions of `kindred-core` that only wrap or unwrap a value.
const ACCESSORS: [&str; 3] = ["as_bytes", "ed25519", "number"];
/// Names that the standard library uses too.
const STANDARD: [&str; 7] = ["collect", "contains", "digest", "is_empty", "iter", "len", "new"];

#[test]
fn the_specification_calls_no_function_of_core() {
    let text = |dir| files(dir, "rs").into_iter().map(|(_, text)| text).collect::<String>();
    assert_no_problems(calls_into(&text("crates/core/src"), &text("testing/model/src/spec")));
}

#[test]
fn calls_into_core_are_found() {
    let core = "pub fn is_open(&self) {}\npub const fn authorize() {}\npub fn len(&self) {}";
    for (spec, is_found) in [
        ("handoff.is_open();", true),
        ("handoffs.iter().any(Handoff::is_open);", true),
        ("use kindred_core::account::permissions::{Action, authorize};", true),
        ("use kindred_core::limits::QUARANTINE_MS;", true),
        ("use kindred_core::model::{Role, Session};\nsessions.len();", false),
        ("fn is_open(&self) {}\nself.is_open();", false),
    ] {
        assert_eq!(!calls_into(core, spec).is_empty(), is_found, "{spec}");
    }
}

/// Goes by names, so a method of the specification hides one of `core` with the same name.
fn calls_into(core: &str, spec: &str) -> Vec<String> {
    let spec = spec.lines().map(without_comment).collect::<Vec<_>>().join("\n");
    let names = |pattern: &str, text: &str| -> BTreeSet<String> {
        Regex::new(pattern).unwrap().captures_iter(text).map(|found| found[1].to_owned()).collect()
    };
    let theirs = names(r"pub (?:const )?fn (\w+)", core);
    let own = names(r"fn (\w+)\(\s*&(?:mut )?self", &spec);
    let is_allowed = |name: &str| own.contains(name) || ACCESSORS.contains(&name) || STANDARD.contains(&name);
    let called = names(r"\.(\w+)\(", &spec).into_iter().chain(names(r"\b[A-Z]\w*::([a-z_0-9]+)\b", &spec));
    let calls = called.filter(|name| theirs.contains(name) && !is_allowed(name));

    let imports = names(r"kindred_core::([^;]*;)", &spec).into_iter().collect::<String>();
    let functions_and_constants = names(r"\b([a-z_0-9]+|[A-Z_0-9]{2,})\s*[,;}]", &imports);
    calls
        .chain(functions_and_constants)
        .map(|name| format!("the specification uses `{name}` of kindred-core"))
        .collect()
}
