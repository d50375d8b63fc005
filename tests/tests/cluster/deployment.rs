//! The manifests in deploy/ produce a valid node configuration.

use std::path::Path;

use kindred_tests::kindred;

/// Runs `serve --check` with each StatefulSet pod's settings, changing only the file paths.
#[test]
fn every_pod_gets_a_configuration_that_its_node_takes() {
    let base = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/base");
    let manifest = std::fs::read_to_string(base.join("statefulset.yaml")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let at = |name: &str| dir.path().join(name);
    let run = |args: &[&str]| {
        let ran = kindred().unwrap().current_dir(dir.path()).args(args).output().unwrap();
        assert!(ran.status.success(), "{args:?}: {}", String::from_utf8_lossy(&ran.stderr));
    };
    // The last pod is one added by `kubectl scale`.
    let pods = ["kindred-0", "kindred-1", "kindred-2", "kindred-3"];
    assert!(manifest.contains("replicas: 3"));
    run(&["certificates", "--out", "tls", "--nodes", &pods.join(",")]);
    run(&["keys", "new", "--regions", "main", "--out", "keys"]);
    for pod in pods {
        let mut check = kindred().unwrap();
        check.args(["serve", "--check", "--config"]).arg(base.join("kindred.toml")).env("KINDRED_NODE__NAME", pod);
        let value = |key: &str| {
            let (_, rest) = manifest.split_once(&format!("name: {key}")).unwrap();
            rest.lines().nth(1).unwrap().trim().strip_prefix("value: ").unwrap().replace("$(KINDRED_NODE__NAME)", pod)
        };
        check.env("KINDRED_NODE__ADDRESS", value("KINDRED_NODE__ADDRESS")).env("KINDRED_NODE__ZONE", "");
        for key in ["KINDRED_TLS__CERTIFICATE", "KINDRED_TLS__KEY"] {
            check.env(key, at(value(key).strip_prefix("/etc/kindred/").unwrap()));
        }
        check.env("KINDRED_TLS__TRUST", at("tls/ca.pem")).env("KINDRED_NODE__DATA_DIR", at(pod));
        check.env("KINDRED_CLUSTER__KEY_ENCRYPTION_KEY", at("keys"));
        let ran = check.output().unwrap();
        assert!(ran.status.success(), "{pod}: {}", String::from_utf8_lossy(&ran.stderr));
    }
}
