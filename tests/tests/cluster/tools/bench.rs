//! `kindred bench` runs and reports every operation. The measured speeds are not checked.

use std::process::Output;

use serde_json::Value;

fn bench(arguments: &[&str], path: Option<&str>) -> Output {
    let _exclusive = kindred_tests::MACHINE.blocking_write();
    let mut command = kindred_tests::kindred().unwrap();
    command.arg("bench").args(arguments).stdin(std::process::Stdio::null());
    if let Some(path) = path {
        command.env("PATH", path);
    }
    command.output().unwrap()
}

#[test]
fn a_bench_does_every_operation_and_every_replica_takes_part() {
    let few = "--links 200 --round 200 --seconds 1 --in-flight 4 --watchers 6 --watched 2 --changes 10 --gateways 20 --output json";
    let output = bench(&few.split(' ').collect::<Vec<_>>(), None);
    let told = String::from_utf8_lossy(&output.stderr);
    let figures: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no JSON report: {told}"));
    let done: Vec<_> = figures["operations"].as_array().unwrap().iter().collect();
    let names: Vec<_> = done.iter().map(|operation| operation["name"].as_str().unwrap()).collect();
    let all = [
        "link",
        "link-stream",
        "link-abroad",
        "link-shard",
        "validate",
        "validate-stream",
        "validate-local",
        "mixed",
        "pairing",
        "watch",
        "revocation",
    ];
    assert_eq!(names, all);
    for operation in &done {
        assert!(operation["answered"].as_u64().unwrap() > 0, "no call succeeded: {operation}");
        assert!(operation["cpu"]["wall_s"].as_f64().unwrap() > 0.0, "{operation}");
    }
    let kinds = done[7]["kinds"].as_object().unwrap();
    assert!(kinds["validate"]["answered"].as_u64() > kinds["link"]["answered"].as_u64(), "the mix: {kinds:?}");
    assert!(figures["entries_applied_by_every_replica"].as_u64().unwrap() > 0);
    // On a busy machine a call may be refused; the run must then report it and exit with 1.
    let failed = done.iter().any(|operation| !operation["errors"].as_object().unwrap().is_empty());
    assert_eq!(output.status.code(), Some(i32::from(failed)), "{told}");
}

#[test]
fn gateways_check_every_session_without_any_node_and_then_refuse_exactly_who_has_ended() {
    let example = kindred_tests::binary().unwrap().with_file_name("examples/gateway");
    let output = bench(
        &["outage", "--example", example.to_str().unwrap(), "--sessions", "300", "--unlinked", "6", "--output", "json"],
        None,
    );
    let told = String::from_utf8_lossy(&output.stderr);
    let figures: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no JSON report: {told}"));
    assert_eq!((output.status.code(), &figures["wrong"]), (Some(0), &Value::from(0)), "{figures} {told}");
    let passes = figures["passes"].as_array().unwrap();
    let at =
        |at: &str| passes.iter().filter(|pass| pass["at"] == at && pass["checks_per_s"].as_f64() > Some(0.0)).count();
    assert_eq!((at("gateway"), at("sidecar"), at("example gateway")), (2, 3, 1), "{figures}");
    assert!(figures["refused_after_ms"]["max"].as_f64().unwrap() > 0.0, "{figures}");
}

#[test]
fn a_cluster_at_rest_is_measured_by_its_groups() {
    let output = bench(&["idle", "--shards", "2", "--seconds", "5", "--output", "json"], None);
    let told = String::from_utf8_lossy(&output.stderr);
    let figures: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no JSON report: {told}"));
    let rest = &figures["clusters"][0];
    assert_eq!((output.status.code(), &rest["groups"]), (Some(0), &Value::from(7)), "{figures} {told}");
    let of_nodes = |what: &str| rest[what].as_array().unwrap().iter().filter(|of| of.as_f64() > Some(0.0)).count();
    assert_eq!((of_nodes("cores"), of_nodes("memory_bytes")), (3, 3), "{figures}");
}

#[test]
fn a_comparison_without_its_programs_says_what_to_install_and_starts_nothing() {
    let output = bench(&["compare", "--peers", "etcd,redis"], Some("/nowhere"));
    let told = String::from_utf8_lossy(&output.stderr);
    assert_eq!(output.status.code(), Some(2), "{told}");
    assert!(told.contains("apt-get install etcd-server redis-server") && told.lines().count() == 1, "{told}");
}
