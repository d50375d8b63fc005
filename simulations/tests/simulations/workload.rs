//! Runs the generated workload and the scenario files.

use std::path::{Path, PathBuf};
use std::process::Command;

use kindred_simulations::scenarios::built_in::BUILT_IN;

/// Runs one seed in a child process. Returns its summary, history and output directory.
fn run(scenario: &str, seed: u64, extra_args: &[&str]) -> (serde_json::Value, String, PathBuf) {
    let name = Path::new(scenario).file_stem().unwrap().to_string_lossy();
    let dir_name = format!("{name}-{seed}-{}-{}", extra_args.join("").replace(['-', ' ', '#'], ""), std::process::id());
    let out = Path::new(env!("CARGO_TARGET_TMPDIR")).join(dir_name);
    let _ = std::fs::remove_dir_all(&out);
    let seed = seed.to_string();
    let args = ["run", scenario, "--seed", &seed, "--trace", "off", "--out", out.to_str().unwrap()];
    let output = Command::new(env!("CARGO_BIN_EXE_sim")).args(args).args(extra_args).output().unwrap();
    let printed = || format!("{}{}", String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    let summary = std::fs::read_to_string(out.join("summary.json"));
    let summary = summary.unwrap_or_else(|_| panic!("sim run {scenario} --seed {seed}: {}", printed()));
    let history = std::fs::read_to_string(out.join("history.jsonl")).unwrap();
    (serde_json::from_str(&summary).unwrap(), history, out)
}

#[track_caller]
fn assert_passes(scenario: &str, seed: u64, extra_args: &[&str]) -> serde_json::Value {
    let (summary, _, out) = run(scenario, seed, extra_args);
    assert_eq!(summary["ok"], true, "sim run {scenario} --seed {seed} {}\n{summary:#}", extra_args.join(" "));
    std::fs::remove_dir_all(out).unwrap();
    summary
}

#[test]
fn swarm_run_is_deterministic() {
    let first = run("default", 1, &[]);
    let second = run("default", 1, &["--until-ms", "1000000"]);
    assert_eq!((&first.0, &first.1), (&second.0, &second.1));
    assert!(first.1.lines().count() > 200, "{}", first.1);
    // A checker proves nothing about a rule that the workload never runs into.
    for reached in ["ACCOUNT_EXISTS", "SESSION_PINNED", "TICKET_LOCKED", "TICKET_DENIED", "TOKEN_KEY", "age_ms"] {
        assert!(first.1.contains(reached), "the history has no {reached}");
    }
}

#[test]
fn every_scripted_scenario_passes() {
    for (name, _) in BUILT_IN.iter().filter(|(_, text)| text.contains("[[step]]")) {
        assert_passes(name, 1, &[]);
    }
}

#[test]
fn handoff_faults_all_take_effect() {
    let (summary, history, out) = run("handoff-faults", 1, &[]);
    assert_eq!(summary["ok"], true, "{summary:#}");
    let kinds =
        ["source_gone", "companion_gone", "handoff_skipped", "handoff_failed", "handoff_unlinked", "handoff_moved"];
    for kind in kinds {
        assert!(summary["faults"][kind].as_u64() > Some(0), "{kind}: {summary:#}");
    }
    for reached in
        [r#""stalled_by":"SOURCE""#, r#""stalled_by":"COMPANION""#, "EXPIRED", "SKIPPED", "FAILED", "COMPLETED"]
    {
        assert!(history.contains(reached), "the history has no {reached}");
    }
    std::fs::remove_dir_all(out).unwrap();
}

#[track_caller]
fn assert_reaches(summary: &serde_json::Value, milestones: &[&str]) {
    for milestone in milestones {
        assert!(summary["milestones"][milestone].as_u64() > Some(0), "{milestone}: {summary:#}");
    }
}

#[test]
fn a_restore_from_the_archive_loses_only_seconds() {
    let (summary, history, out) = run("archive", 1, &[]);
    assert_eq!(summary["ok"], true, "{summary:#}");
    for reached in ["archive_restored", "archive_gap_repaired"] {
        assert!(history.contains(reached), "the history has no {reached}");
    }
    std::fs::remove_dir_all(out).unwrap();
}

#[test]
fn removals_survive_the_loss_of_every_node_and_gateway() {
    let (summary, history, out) = run("total-loss", 1, &[]);
    assert_eq!(summary["ok"], true, "{summary:#}");
    assert!(history.contains("total_loss_restored_twice"));
    std::fs::remove_dir_all(out).unwrap();
}

#[test]
fn lost_writes_are_repaired_after_a_disaster_recovery() {
    let summary = assert_passes("lost-writes", 1, &[]);
    for command in ["Repair::Record", "Repair::Revoke", "Repair::Publish"] {
        assert!(summary["commands"][command].as_u64() > Some(0), "{command}: {summary:#}");
    }
}

#[test]
fn lifecycle_steps_and_their_events_survive_faults() {
    let summary = assert_passes("lifecycle", 1, &[]);
    for command in ["SignOutPrimary", "AccountRecovery::Complete", "SaveWebhook", "HoldEvents", "RevokeAccess"] {
        assert!(summary["commands"][command].as_u64() > Some(0), "{command}: {summary:#}");
    }
    let removals = ["revoked_access_returns", "removed_token_accepted"];
    for rule in ["event_missing", "event_order", "succession", "deleted_account_applies"].into_iter().chain(removals) {
        assert!(summary["checkers"][rule]["judged"].as_u64() > Some(0), "{rule}: {summary:#}");
    }
}

#[test]
fn joins_lifetimes_and_codes_without_an_account_survive_faults() {
    let summary = assert_passes("joins", 1, &[]);
    for rule in ["join", "signed_out_device_rejoins", "session_lifetime", "account_name", "code_without_account"] {
        assert!(summary["checkers"][rule]["judged"].as_u64() > Some(0), "{rule}: {summary:#}");
    }
}

#[test]
fn scans_report_where_a_ticket_was_opened() {
    let summary = assert_passes("request-context", 1, &[]);
    assert!(summary["checkers"]["request_context"]["judged"].as_u64() > Some(1), "{summary:#}");
}

#[test]
fn links_within_a_region_are_settled_despite_faults() {
    let summary = assert_passes("regional-sagas", 1, &[]);
    assert!(summary["checkers"]["effect_not_delivered"]["judged"].as_u64() > Some(1), "{summary:#}");
}

#[test]
fn watches_on_a_node_that_is_cut_off_end_in_time_and_without_a_heartbeat() {
    let (summary, history, out) = run("cut-off-watches", 1, &["--network", "messages"]);
    assert_eq!(summary["ok"], true, "{summary:#}");
    let is_ended_by_its_node = |line: &str| line.contains("/long watch") && line.contains(r#""outcome":"unknown""#);
    assert!(history.lines().any(is_ended_by_its_node), "no watch was on the node that was cut off");
    std::fs::remove_dir_all(out).unwrap();
    for rule in ["watch_silent", "stale_heartbeat"] {
        assert!(summary["checkers"][rule]["judged"].as_u64() > Some(0), "{rule}: {summary:#}");
    }
    assert!(summary["rpcs"]["kindred.edge.v1.Watches/Multiplex"].as_u64() > Some(0), "{summary:#}");
    assert!(summary["rpcs"]["kindred.edge.v1.Watches/Relay"].as_u64() > Some(0), "{summary:#}");
}

#[test]
fn retry_storm_is_refused_and_pairing_recovers() {
    assert_reaches(&assert_passes("retry-storm", 1, &[]), &["storm_recovered"]);
    // In this seed the storm has few addresses, so an owner still gets the tickets to spend its budget on.
    let calm = assert_passes("retry-storm", 3, &["--until-ms", "1"]);
    assert_reaches(&calm, &["refused_by_device_limit", "owner_code_kept", "served_without_budget"]);
    assert!(calm["operations"]["storm"]["refused"].as_u64() >= Some(1_000), "{calm:#}");
}

#[test]
fn a_crowd_waits_at_its_gateways_and_is_served() {
    let summary = assert_passes("overload", 1, &["--only-faults", "none"]);
    assert_reaches(&summary, &["new_pairings_shed", "served_after_refusal_at_gateway"]);
}

#[test]
fn bad_policy_is_rolled_back() {
    assert_reaches(&assert_passes("bad-policy", 1, &[]), &["guardrail_rollback", "cohort_recovered"]);
    let calm = assert_passes("bad-policy", 2, &["--until-ms", "1"]);
    assert_reaches(&calm, &["guardrail_rollback", "rollout_completed", "operator_rollback", "unlinked_in_incident"]);
}

#[test]
fn webhooks_announce_a_fault_and_its_end() {
    let summary = assert_passes("fault-webhooks", 1, &[]);
    assert_reaches(&summary, &["fault_announced", "fault_ended"]);
    assert!(summary["checkers"]["fault_events"]["judged"].as_u64() > Some(1), "{summary:#}");
}

#[test]
fn removed_machines_stay_refused() {
    assert_reaches(&assert_passes("trust", 1, &[]), &["machine_replaced"]);
}

#[test]
fn replicas_move_without_a_violation() {
    let scripted = assert_passes("moving-replicas", 2, &[]);
    assert_reaches(&scripted, &["replica_moved", "replica_deleted", "dead_node_replaced"]);
    assert_reaches(&assert_passes("placement", 4, &[]), &["replica_deleted"]);
}

#[test]
fn node_wiped_during_catch_up_becomes_ready() {
    let summary = assert_passes("wiped-twice", 1, &[]);
    assert_eq!((&summary["points"]["snapshot.mid"], &summary["faults"]["wipe"]), (&1.into(), &2.into()), "{summary:#}");
}

#[test]
fn wiped_node_records_events_before_it_has_read_the_cluster_version() {
    for seed in 2..=3 {
        assert_passes("events-after-wipe", seed, &[]);
    }
}

#[test]
fn replicas_agree_again_after_a_snapshot_has_spread_a_divergence() {
    let (summary, history, out) = run("spread-divergence", 1, &[]);
    assert_eq!((&summary["ok"], &summary["faults"]["state_divergence"]), (&true.into(), &1.into()), "{summary:#}");
    let events = history.lines().map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap());
    let receivers: Vec<_> = events.filter(|event| event["note"] == "installed").map(|e| e["node"].clone()).collect();
    // The first snapshot spreads the loss. The new majority then outvotes the only intact replica.
    assert_eq!(receivers, ["amsterdam-2", "amsterdam-1"]);
    std::fs::remove_dir_all(out).unwrap();
}

#[test]
fn until_ms_suppresses_later_faults() {
    let summary = assert_passes("rolling-restart", 1, &["--until-ms", "1"]);
    assert_eq!((&summary["faults"], &summary["restarts"]), (&serde_json::json!({}), &serde_json::json!(0)));
}

#[test]
fn unexpected_step_result_is_a_violation() {
    let file = Path::new(env!("CARGO_TARGET_TMPDIR")).join("wrong.toml");
    let script = "# No companion is linked.\n[[step]]\ndo = \"register\"\naccount = \"alice\"\nhome = \"boston\"\n\
                 [[step]]\ndo = \"list\"\naccount = \"alice\"\nexpect = 2\n";
    std::fs::write(&file, script).unwrap();
    let (summary, ..) = run(file.to_str().unwrap(), 1, &[]);
    assert_eq!((&summary["ok"], &summary["violations"][0]["rule"]), (&false.into(), &"scenario".into()), "{summary:#}");
}
