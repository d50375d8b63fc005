//! `kindred config show`.

use std::collections::{BTreeMap, BTreeSet};
use std::process::Output;

use kindred_tests::kindred;
use serde_json::{Value, json};

use crate::support::{json_output, temp_dir};

const FILE: &str = r#"
    [node]
    name = "a.eu"
    region = "eu"
    data_dir = "data"
    [listen]
    gateway = "127.0.0.1:1"
    [cluster]
    regions = ["eu", "us"]
    key_encryption_key = "secret"
    [cluster.peers]
    a.eu = "127.0.0.1:2"
    [tls]
    mode = "mutual"
    directory = "tls"
    key = "secret"
    roles.gateway = ["gateway.example"]
    [limits]
    call = "20s"
    handshake_ms = 5000
"#;
const SECRET: &str = "do-not-print-this";

fn show(file: &str, variables: &[(&str, &str)], flags: &[&str]) -> Output {
    let dir = temp_dir();
    std::fs::write(dir.path().join("kindred.toml"), file).unwrap();
    std::fs::write(dir.path().join("secret"), SECRET).unwrap();
    let mut command = kindred().unwrap();
    command.current_dir(&dir).envs(variables.iter().copied()).args(["config", "show", "--config", "kindred.toml"]);
    command.args(flags).output().unwrap()
}

/// The value, origin and source by key.
fn settings(output: &Output) -> BTreeMap<String, Value> {
    let entry = |entry: &Value| {
        (entry["key"].as_str().unwrap().to_owned(), json!([entry["value"], entry["origin"], entry["source"]]))
    };
    json_output(output)["settings"].as_array().unwrap().iter().map(entry).collect()
}

#[test]
fn each_value_has_its_origin() {
    let variables = [
        ("KINDRED_LIMITS__CALL_MS", "9000"),
        ("KINDRED_TLS__RELOAD_INTERVAL", "1m"),
        ("KINDRED_LISTEN__GATEWAY", "127.0.0.1:3"),
        ("KINDRED_TLS__ROLES__OPERATOR", "a.example,b.example"),
        ("AWS_SECRET_ACCESS_KEY", SECRET),
    ];
    let output = show(FILE, &variables, &["--listen-gateway", "127.0.0.1:4", "--output", "json"]);
    let settings = settings(&output);
    for (key, expected) in [
        ("listen.gateway", json!(["127.0.0.1:4", "flag", "--listen-gateway"])),
        ("limits.call_ms", json!([9000, "variable", "KINDRED_LIMITS__CALL_MS"])),
        ("tls.reload_interval_ms", json!([60_000, "variable", "KINDRED_TLS__RELOAD_INTERVAL"])),
        ("tls.roles.operator", json!([["a.example", "b.example"], "variable", "KINDRED_TLS__ROLES__OPERATOR"])),
        ("limits.handshake_ms", json!([5000, "file", null])),
        ("cluster.peers.a.eu", json!(["127.0.0.1:2", "file", null])),
        ("tls.key", json!(["secret", "file", null])),
        ("tls.trust", json!(["tls/ca.crt", "derived", "tls.directory"])),
        ("node.address", json!(["127.0.0.1:2", "derived", "cluster.peers"])),
        // The default of a cluster with several regions.
        ("raft.heartbeat_ms", json!([100, "default", null])),
        ("cluster.id", json!([null, "default", null])),
    ] {
        assert_eq!(settings[key], expected, "{key}");
    }
    let table = show(FILE, &variables, &[]);
    let text = String::from_utf8_lossy(&table.stdout);
    assert_eq!(text.lines().count(), settings.len() + 2);
    let row = ["limits.call_ms", "variable", "KINDRED_LIMITS__CALL_MS", "9000"];
    assert!(text.lines().any(|line| line.split_whitespace().eq(row)), "{text}");
    assert!(!text.contains(SECRET) && !String::from_utf8_lossy(&output.stdout).contains(SECRET));
}

/// The error for an unknown key lists the keys that the parser accepts there.
#[test]
fn every_key_that_the_parser_accepts_is_shown() {
    let shown = settings(&show(FILE, &[], &["--output", "json"]));
    let mut sections = vec![String::new()];
    let mut accepted = BTreeSet::new();
    while let Some(section) = sections.pop() {
        let variable = format!("KINDRED_{}unknown__x", section.replace('.', "__"));
        let error = String::from_utf8(show(FILE, &[(&variable, "1")], &[]).stderr).unwrap();
        let (_, expected) = error.split_once("expected").unwrap_or_else(|| panic!("{variable}: {error}"));
        for name in expected.split(" for key").next().unwrap().split('`').skip(1).step_by(2) {
            let key = format!("{section}{name}");
            let table = format!("{section}{name}.");
            match shown.keys().any(|shown| shown.starts_with(&table)) {
                true if key == "cluster.peers" => {}
                true => sections.push(table),
                false => _ = accepted.insert(key),
            }
        }
    }
    assert_eq!(shown.into_keys().filter(|key| !key.starts_with("cluster.peers.")).collect::<BTreeSet<_>>(), accepted);
}

#[test]
fn invalid_value_is_shown_safely_and_then_refused() {
    let output = show(FILE, &[("KINDRED_NODE__ZONE", "a\u{1b}[2J\u{202e}b")], &[]);
    let text = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.code() == Some(2) && error.contains("node.zone"), "{output:?}");
    assert!(text.contains("variable KINDRED_NODE__ZONE") && !text.contains(['\u{1b}', '\u{202e}']), "{text}");
    let unreadable = show("[node", &[], &[]);
    assert!(unreadable.status.code() == Some(2) && unreadable.stdout.is_empty(), "{unreadable:?}");
}
