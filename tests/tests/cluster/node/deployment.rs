//! The manifests in deploy/ produce a valid node configuration.

use std::path::Path;

use kindred_tests::kindred;

/// Runs `serve --check` with each StatefulSet pod's settings, changing only the file paths.
#[test]
fn every_pod_has_a_valid_configuration() {
    let base = Path::new(env!("CARGO_MANIFEST_DIR")).join("../deploy/base");
    let manifest = std::fs::read_to_string(base.join("statefulset.yaml")).unwrap();
    let dir = tempfile::tempdir().unwrap();
    let in_dir = |name: &str| dir.path().join(name);
    let run = |args: &[&str]| {
        let output = kindred().unwrap().current_dir(dir.path()).args(args).output().unwrap();
        assert!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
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
            check.env(key, in_dir(value(key).strip_prefix("/etc/kindred/").unwrap()));
        }
        check.env("KINDRED_TLS__TRUST", in_dir("tls/ca.pem")).env("KINDRED_NODE__DATA_DIR", in_dir(pod));
        check.env("KINDRED_CLUSTER__KEY_ENCRYPTION_KEY", in_dir("keys"));
        let output = check.output().unwrap();
        assert!(output.status.success(), "{pod}: {}", String::from_utf8_lossy(&output.stderr));
    }
}
