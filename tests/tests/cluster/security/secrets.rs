//! Keys never appear in a node's logs, metrics or data directory, even at the most verbose log level.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kindred_core::id::hex;
use kindred_launcher::free_ports;
use kindred_tests::http::get;
use kindred_tests::{kindred, run_test};

use crate::support::{temp_dir, wait_ready};

const KEK: [u8; 32] = [0xB9; 32];

fn succeed(command: &mut Command) {
    let output = command.output().unwrap();
    assert!(output.status.success(), "{output:?}");
}

/// Sets up a node with known keys. Returns its configuration path, its secrets and its operations address.
fn prepare(dir: &Path) -> (PathBuf, Vec<String>, String) {
    let in_dir = |name: &str| dir.join(name);
    let keys = format!("kindred-key-encryption-keys 1\neu {}\n", hex(&KEK));
    std::fs::write(in_dir("keys"), keys).unwrap();
    succeed(Command::new("chmod").arg("600").arg(in_dir("keys")));
    succeed(kindred().unwrap().current_dir(dir).args(["certificates", "--nodes", "a", "--out", "tls"]));
    let ports = free_ports(3).unwrap();
    let text = format!(
        "[node]\nname = \"a\"\nregion = \"eu\"\ndata_dir = {:?}\n\n\
         [listen]\ngateway = \"127.0.0.1:{}\"\nnode = \"127.0.0.1:{}\"\noperations = \"127.0.0.1:{}\"\n\n\
         [cluster]\nregions = [\"eu\"]\nkey_encryption_key = {:?}\nbootstrap = \"auto\"\n\n\
         [cluster.peers]\na = \"127.0.0.1:{}\"\n\n[telemetry]\nlog = \"trace\"\n\n\
         [tls]\nmode = \"mutual\"\ncertificate = {:?}\nkey = {:?}\ntrust = {:?}\n",
        in_dir("data"),
        ports[0],
        ports[1],
        ports[2],
        in_dir("keys"),
        ports[1],
        in_dir("tls/a.pem"),
        in_dir("tls/a.key"),
        in_dir("tls/ca.pem"),
    );
    std::fs::write(in_dir("kindred.toml"), text).unwrap();
    let pem = std::fs::read_to_string(in_dir("tls/a.key")).unwrap();
    let mut secrets = vec![pem.lines().nth(1).unwrap().to_owned()];
    // As lowercase hex, uppercase hex and a list of numbers.
    secrets.extend([hex(&KEK[..8]), hex(&KEK[..8]).to_uppercase(), format!("{0}, {0}, {0}, {0}", KEK[0])]);
    (in_dir("kindred.toml"), secrets, format!("127.0.0.1:{}", ports[2]))
}

fn is_stored(dir: &Path) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| match path.is_dir() {
        true => is_stored(&path),
        false => std::fs::read(path).unwrap().windows(KEK.len()).any(|bytes| bytes == KEK),
    })
}

#[tokio::test]
async fn trace_logging_leaks_no_key() {
    run_test(async {
        let dir = temp_dir();
        let (config, secrets, port) = prepare(dir.path());
        let log = dir.path().join("log");
        let out = std::fs::File::create(&log).unwrap();
        let mut node = kindred().unwrap();
        node.arg("serve").arg("--config").arg(&config).arg("--lifeline").stdin(Stdio::piped());
        let mut node = node.stdout(out.try_clone().unwrap()).stderr(out).spawn().unwrap();
        // The only node leads every shard, so it loads all keys.
        let ready = wait_ready(&port).await;
        let (_, metrics) = get(&port, "/metrics").await.unwrap_or_default();
        node.kill().unwrap();
        node.wait().unwrap();
        let exposed = std::fs::read_to_string(&log).unwrap() + &metrics;
        ready.unwrap();
        assert!(exposed.contains("TRACE") || exposed.contains("DEBUG"), "verbose logging is not enabled: {exposed}");
        for secret in &secrets {
            assert!(!exposed.contains(secret.as_str()), "{secret}");
        }
        assert!(!is_stored(&dir.path().join("data")));
    })
    .await;
}
