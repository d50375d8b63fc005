//! Tests of the `sim` command line.

use std::path::Path;
use std::process::{Command, Output};

use serde_json::Value;

fn sim(line: &str, dir: &Path) -> Output {
    Command::new(env!("CARGO_BIN_EXE_sim")).args(line.split_whitespace()).current_dir(dir).output().unwrap()
}

#[track_caller]
fn run_text(line: &str, dir: &Path, code: i32) -> String {
    let output = sim(line, dir);
    let out = String::from_utf8_lossy(&output.stdout);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "sim {line}\n{out}\n{error}");
    format!("{out}{error}")
}

#[track_caller]
fn run_json(line: &str, dir: &Path, code: i32) -> Value {
    let output = sim(line, dir);
    let error = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(code), "sim {line}\n{error}");
    serde_json::from_slice(&output.stdout)
        .unwrap_or_else(|e| panic!("sim {line}: {e}\n{}", String::from_utf8_lossy(&output.stdout)))
}

/// A history in which a link removes a sibling that no command named.
const BAD_HISTORY: &str = concat!(
    r#"{"id":1,"client":"phone","at_us":1000,"kind":"call","op":"register","account":"alice","device_key":"k0"}
{"id":1,"client":"phone","at_us":2000,"kind":"return","op":"register","#,
    r#""outcome":"ok","session":"s0","seq":0,"set_version":1}
{"id":2,"client":"world","at_us":2500,"kind":"note","note":"fault","fault":"partition","node":"boston-0"}
{"id":3,"client":"web","at_us":3000,"kind":"call","op":"open","device_key":"k1"}
{"id":3,"client":"web","at_us":4000,"kind":"return","op":"open","outcome":"ok","ticket":"t1"}
{"id":4,"client":"phone","at_us":5000,"kind":"call","op":"approve","account":"alice","#,
    r#""ticket":"t1","device_key":"k1","request":"r1"}
{"id":4,"client":"phone","at_us":9000,"kind":"return","op":"approve","outcome":"ok","#,
    r#""session":"s1","seq":1,"sessions":[{"id":"s1"}],"set_version":2}
{"id":5,"client":"world","at_us":9500,"kind":"note","note":"healed","fault":"partition","node":"boston-0"}
"#
);

#[test]
fn every_command_has_help() {
    let dir = tempfile::tempdir().unwrap();
    for command in ["run", "sweep", "twice", "explain", "mutants", "scenarios", "judge"] {
        assert!(run_text("--help", dir.path(), 0).contains(command));
        assert!(run_text(&format!("{command} --help"), dir.path(), 0).contains("Usage"), "{command}");
    }
}

#[test]
fn usage_errors_exit_with_2_and_give_a_hint() {
    let dir = tempfile::tempdir().unwrap();
    assert!(run_text("sweep --seeds 9..3", dir.path(), 2).contains("ends before it begins"));
    assert!(run_text("twice link --network messages", dir.path(), 2).contains("leave out --network"));
    assert!(run_text("judge /dev/null", dir.path(), 2).contains("nothing to judge"));
    assert!(run_text("sweep link --gates weather", dir.path(), 2).contains("operations"));
    assert!(run_text("run link --trace off --output json", dir.path(), 2).contains("choose one"));
    assert!(run_text("run nothing-of-this-name", dir.path(), 2).contains("sim scenarios"));
    assert!(run_text("run rolling-restart --only-faults #999", dir.path(), 2).contains("faults #0 to #2"));
    assert!(run_text("run nowhere.toml", dir.path(), 2).contains("nowhere.toml"));
    assert!(run_text("judge nowhere.jsonl", dir.path(), 2).contains("docs/testing.md#histories"));
    assert!(run_text("explain --dir nowhere", dir.path(), 2).contains("--out"));
}

#[test]
fn run_prints_text_json_or_trace() {
    let dir = tempfile::tempdir().unwrap();
    assert!(run_text("run link --seed 1", dir.path(), 0).ends_with("\nok\n"));
    let outcome = run_json("run link --seed 1 --output json", dir.path(), 0);
    assert_eq!((&outcome["scenario"], &outcome["ok"]), (&"link".into(), &true.into()));
    let trace = run_text("run link --seed 1 --trace off", dir.path(), 0);
    assert!(trace.contains("linked ") && trace.contains("sessions valid everywhere"), "{trace}");
}

#[test]
fn sweep_totals_its_seeds() {
    let dir = tempfile::tempdir().unwrap();
    let line = "sweep link --seeds 1..3 --network tonic --gates none --out swept --output json";
    let report = run_json(line, dir.path(), 0);
    assert_eq!((&report["runs"], &report["ok"], &report["passed"]), (&3.into(), &3.into(), &true.into()));
    let saved: Value = serde_json::from_slice(&std::fs::read(dir.path().join("swept/sweep.json")).unwrap()).unwrap();
    assert_eq!(saved, report);
}

#[test]
fn twice_reports_identical_runs() {
    let dir = tempfile::tempdir().unwrap();
    let pairs = run_json("twice link crash --seeds 1..1 --network tonic --output json", dir.path(), 0);
    let pairs = pairs.as_array().unwrap();
    assert_eq!(pairs.len(), 2);
    for pair in pairs {
        assert_eq!(pair["identical"], true, "{pair}");
        assert!(pair["lines"].as_u64().unwrap() > 100, "too little was compared: {pair}");
    }
}

#[test]
fn violating_history_is_detected_and_explained() {
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("bad.jsonl"), BAD_HISTORY).unwrap();
    assert!(run_text("judge bad.jsonl", dir.path(), 1).contains("siblings_lost"));
    assert_eq!(run_json("judge bad.jsonl --output json", dir.path(), 1)["siblings_lost"], 1);

    let text = run_text("explain --dir bad.jsonl --html page.html", dir.path(), 1);
    for word in ["!1", "siblings_lost", "partition", "approve", "alice"] {
        assert!(text.contains(word), "{word}\n{text}");
    }
    let page = std::fs::read_to_string(dir.path().join("page.html")).unwrap();
    assert!(page.contains("siblings_lost") && !page.contains("{{"));

    let explanation = run_json("explain --dir bad.jsonl --html none --account bob --output json", dir.path(), 1);
    let kinds: Vec<_> = explanation["events"].as_array().unwrap().iter().map(|event| &event["kind"]).collect();
    assert_eq!(kinds, ["fault", "fault"], "only the faults should pass a filter for another account");
}

#[test]
fn timeline_has_the_fault_filters_in_its_replay_command() {
    let dir = tempfile::tempdir().unwrap();
    run_text("run add-only --without-faults crash --until-ms 9 --out kept", dir.path(), 0);
    run_text("explain --dir kept --html page.html", dir.path(), 0);
    let page = std::fs::read_to_string(dir.path().join("page.html")).unwrap();
    assert!(page.contains("sim run add-only --seed 1 --network messages --without-faults crash --until-ms 9"));
}

#[test]
fn scenarios_of_sick_nodes_inject_their_faults() {
    let dir = tempfile::tempdir().unwrap();
    for (scenario, fault) in [("older-copy", "older_copy"), ("silent-divergence", "state_divergence")] {
        assert_eq!(run_json(&format!("run {scenario} --output json"), dir.path(), 0)["faults"][fault], 2);
    }
}

#[test]
fn valid_history_passes() {
    let dir = tempfile::tempdir().unwrap();
    let good = BAD_HISTORY.replace(r#""sessions":[{"id":"s1"}]"#, r#""sessions":[{"id":"s0"},{"id":"s1"}]"#);
    std::fs::write(dir.path().join("good.jsonl"), good).unwrap();
    assert!(run_text("judge good.jsonl", dir.path(), 0).ends_with("\nok\n"));
}

#[test]
fn scenarios_are_listed_with_descriptions() {
    let dir = tempfile::tempdir().unwrap();
    let all = run_json("scenarios --output json", dir.path(), 0);
    for scenario in all.as_array().unwrap() {
        assert!(scenario["about"].as_str().unwrap().len() > 20, "{scenario}");
    }
    let text = run_text("scenarios", dir.path(), 0);
    for name in ["default", "link", "two-wiped"] {
        assert!(text.contains(name), "{name}\n{text}");
    }
}

#[test]
fn crashed_or_timed_out_run_exits_with_3() {
    let dir = tempfile::tempdir().unwrap();
    assert!(run_text("twice --seeds 1 --network tonic --seed-limit 0", dir.path(), 3).contains("not compared"));
    run_text("run add-only --out kept", dir.path(), 0);
    let summary = dir.path().join("kept/summary.json");
    let broken = std::fs::read_to_string(&summary).unwrap().replacen('{', r#"{"broken": "a task panicked","#, 1);
    std::fs::write(&summary, broken).unwrap();
    assert!(run_text("explain --dir kept --html none", dir.path(), 3).contains("a task panicked"));
}
