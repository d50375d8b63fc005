//! Keys never appear in a node's logs, metrics or data directory, even at the most verbose log level.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use kindred_cli::launcher::free_ports;
use kindred_core::id::hex;
use kindred_tests::http::get;
use kindred_tests::{SOON, eventually, kindred, story};

const KEK: [u8; 32] = [0xB9; 32];

fn succeed(command: &mut Command) {
    let ran = command.output().unwrap();
    assert!(ran.status.success(), "{ran:?}");
}

/// Sets up a node with known keys. Returns its configuration path, the secrets to search for and its operations
/// address.
fn prepare(dir: &Path) -> (PathBuf, Vec<String>, String) {
    let of = |name: &str| dir.join(name);
    // The bootstrap window ends in 2242, so it is open.
    let keys = format!("kindred-key-encryption-keys 1\nfounds until 8589934592\neu {}\n", hex(&KEK));
    std::fs::write(of("keys"), keys).unwrap();
    succeed(Command::new("chmod").arg("600").arg(of("keys")));
    succeed(kindred().unwrap().current_dir(dir).args(["certificates", "--nodes", "a", "--out", "tls"]));
    let ports = free_ports(3).unwrap();
    let text = format!(
        "[node]\nname = \"a\"\nregion = \"eu\"\ndata_dir = {:?}\n\n\
         [listen]\ngateway = \"127.0.0.1:{}\"\nnode = \"127.0.0.1:{}\"\noperations = \"127.0.0.1:{}\"\n\n\
         [cluster]\nregions = [\"eu\"]\nkey_encryption_key = {:?}\n\n\
         [cluster.peers]\na = \"127.0.0.1:{}\"\n\n[telemetry]\nlog = \"trace\"\n\n\
         [tls]\nmode = \"mutual\"\ncertificate = {:?}\nkey = {:?}\ntrust = {:?}\n",
        of("data"),
        ports[0],
        ports[1],
        ports[2],
        of("keys"),
        ports[1],
        of("tls/a.pem"),
        of("tls/a.key"),
        of("tls/ca.pem"),
    );
    std::fs::write(of("kindred.toml"), text).unwrap();
    let pem = std::fs::read_to_string(of("tls/a.key")).unwrap();
    let mut secrets = vec![pem.lines().nth(1).unwrap().to_owned()];
    // As lowercase hex, uppercase hex and a list of numbers.
    secrets.extend([hex(&KEK[..8]), hex(&KEK[..8]).to_uppercase(), format!("{0}, {0}, {0}, {0}", KEK[0])]);
    (of("kindred.toml"), secrets, format!("127.0.0.1:{}", ports[2]))
}

/// Whether any file under this directory contains the key.
fn is_stored(dir: &Path) -> bool {
    std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).any(|path| match path.is_dir() {
        true => is_stored(&path),
        false => std::fs::read(path).unwrap().windows(KEK.len()).any(|bytes| bytes == KEK),
    })
}

#[tokio::test]
async fn a_node_that_logs_everything_logs_no_key() {
    story(async {
        let dir = tempfile::Builder::new().prefix("kindred-test-").tempdir().unwrap();
        let (config, secrets, port) = prepare(dir.path());
        let log = dir.path().join("log");
        let out = std::fs::File::create(&log).unwrap();
        let mut node = kindred().unwrap();
        node.arg("serve").arg("--config").arg(&config).arg("--lifeline").stdin(Stdio::piped());
        let mut node = node.stdout(out.try_clone().unwrap()).stderr(out).spawn().unwrap();
        // The only node leads every shard, so it loads all keys.
        let ready = eventually("the node to be ready", SOON, async || match get(&port, "/readyz").await? {
            (200, _) => Ok(()),
            (code, body) => Err(format!("{code} {body}")),
        })
        .await;
        let (_, metrics) = get(&port, "/metrics").await.unwrap_or_default();
        node.kill().unwrap();
        node.wait().unwrap();
        let told = std::fs::read_to_string(&log).unwrap() + &metrics;
        ready.unwrap();
        assert!(told.contains("TRACE") || told.contains("DEBUG"), "verbose logging is not enabled: {told}");
        for secret in &secrets {
            assert!(!told.contains(secret.as_str()), "{secret}");
        }
        assert!(!is_stored(&dir.path().join("data")));
    })
    .await;
}
