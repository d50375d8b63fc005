//! Every benchmark runs at a small size, passes its own checks and reports its figures. Speeds are not checked.

use std::process::{Command, Output, Stdio};

use serde_json::Value;

/// Sizes for the benchmarks that call the nodes directly.
const FEW_CALLS: &str = "--accounts 2000 --links 200 --seconds 1 --in-flight 4";
const SMALL_FLEET: &str = "--shards 2 --devices 20 --pages 4 --seconds 1 --page-seconds 1 --pairings 10 --unlinks 10";

fn command(arguments: &str) -> Command {
    let mut command = kindred_tests::kindred().unwrap();
    command.arg("bench").args(arguments.split_whitespace()).stdin(Stdio::null());
    command
}

/// Runs one round, asserts that it had no failure, and returns the report.
fn report(mut command: Command) -> Value {
    let _exclusive = kindred_tests::MACHINE_LOCK.blocking_write();
    let output = command.args(["--rounds", "1", "--output", "json"]).output().unwrap();
    let stderr = String::from_utf8_lossy(&output.stderr);
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("no JSON report: {stderr}"));
    assert_eq!((output.status.code(), &report["failures"]), (Some(0), &Value::from(0)), "{report} {stderr}");
    report
}

fn figures(arguments: &str) -> Value {
    report(command(arguments))["systems"]["Kindred"]["medians"].clone()
}

#[track_caller]
fn assert_positive(figures: &Value, keys: &[&str]) {
    for key in keys {
        assert!(figures[key].as_f64() > Some(0.0), "{key}: {figures}");
    }
}

/// For differences between two measurements, which are noise at this size.
#[track_caller]
fn assert_present(figures: &Value, keys: &[&str]) {
    for key in keys {
        assert!(figures[key].is_f64(), "{key}: {figures}");
    }
}

fn usage_error(output: &Output) -> String {
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert_eq!((output.status.code(), stderr.lines().count()), (Some(2), 1), "{stderr}");
    stderr
}

#[test]
fn every_operation_runs_with_admission_control() {
    let figures = figures(&format!("--node-defaults --gateways 20 {FEW_CALLS}"));
    assert_positive(&figures, &["links_per_s", "link_cpu_us", "pairings_per_s", "validations_per_s"]);
    assert_present(&figures, &["revocation_p99_ms"]);
}

/// Without the other systems, which need not be installed.
#[test]
fn compare_divides_every_figure_by_the_baseline_and_saves_the_report() {
    let dir = tempfile::tempdir().unwrap();
    let saved = dir.path().join("saved.json");
    let mut compare = command(&format!("compare --systems kindred,baseline {FEW_CALLS}"));
    compare.arg("--baseline").arg(kindred_tests::binary().unwrap()).arg("--save").arg(&saved);
    let report = report(compare);
    let ratios = &report["kindred_divided_by"]["Baseline"];
    assert_positive(ratios, &["links_per_s", "pairing_cpu_us", "validation_p99_ms", "write_gap_ms"]);
    assert_eq!(serde_json::from_slice::<Value>(&std::fs::read(saved).unwrap()).unwrap(), report);
}

#[test]
fn compare_lists_missing_packages() {
    let output = command("compare --systems etcd,redis").env("PATH", "/nowhere").output().unwrap();
    assert!(usage_error(&output).contains("apt-get install etcd-server redis-server"));
}

#[test]
fn fleet_reports_its_default_phases() {
    let figures = figures(&format!("fleet --renewals 10 {SMALL_FLEET}"));
    assert_eq!(figures["false_failovers"], 0.0, "{figures}");
    assert_present(&figures, &["device_memory_kib", "renewal_cpu_us", "pairing_cpu_us_gateway", "page_cpu_us_per_s"]);
    assert_positive(&figures, &["delivery_p99_ms", "pairing_p99_ms", "restart_return_s", "restart_pairing_p50_ms"]);
}

#[test]
fn fleet_reports_the_steady_cost_a_drain_and_a_hung_node() {
    let flags = "--only steady,drain,hang --stored-accounts 500 --steady-devices 1000";
    let figures = figures(&format!("fleet {flags} {SMALL_FLEET}"));
    assert_present(&figures, &["steady_cores_per_million", "steady_reconnect_cpu_us"]);
    assert_positive(&figures, &["drain_offline_max_ms", "hang_delivery_max_ms"]);
}

#[test]
fn fleet_serves_every_user_of_a_storm() {
    let storm = format!("overload --stored-accounts 500 --factor 3 --backlog-seconds 120 {SMALL_FLEET}");
    if std::thread::available_parallelism().unwrap().get() < 2 {
        return assert!(usage_error(&command(&storm).output().unwrap()).contains("two processors"));
    }
    let figures = figures(&storm);
    assert_eq!(figures["gateway_storm_served_share"], 1.0, "{figures}");
    assert_eq!(figures["false_failovers"], 0.0, "{figures}");
    assert_positive(&figures, &["gateway_storm_calm_unlink_p99_ms", "gateway_storm_unlink_p99_ms"]);
}

#[test]
fn fleet_returns_to_a_restarted_region_through_a_load_balancer() {
    let flags = "--only restart --restart-nodes --devices-per-connection 8 --public-plaintext";
    // More pages than fit into the smallest memory budget of a gateway.
    let figures = figures(&format!("fleet {flags} {}", SMALL_FLEET.replace("--pages 4", "--pages 1000")));
    assert!(figures["restart_return_s"].as_f64() > Some(0.0) && figures["device_memory_kib"].is_null(), "{figures}");
}

#[test]
fn fleet_explains_a_low_limit_on_open_files() {
    let mut command = Command::new("sh");
    command.args(["-c", "ulimit -n 256 && exec \"$0\" bench fleet"]);
    let output = command.arg(kindred_tests::binary().unwrap()).output().unwrap();
    assert!(usage_error(&output).contains("--devices-per-connection"));
}

#[test]
fn scale_measures_every_cluster_size() {
    let figures = figures(&format!("scale --nodes 3,4 --shards 4 {FEW_CALLS}"));
    assert_positive(&figures, &["node_disk_mib_on_3_nodes", "node_memory_mib_on_4_nodes", "pairing_cpu_us_on_4_nodes"]);
}

/// The benchmark fails unless every account is restored unchanged.
#[test]
fn backup_restores_every_account() {
    let figures = figures("backup --accounts 200");
    assert_positive(&figures, &["save_s", "restore_s", "export_s", "archive_cpu_ratio"]);
    let key_bytes = 200.0 * 5.0 * 32.0;
    assert!(figures["backup_mib"].as_f64() > Some(key_bytes / 1024.0 / 1024.0), "{figures}");
}
