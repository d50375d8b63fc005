//! `kindred dev`: its ports, data directory and plaintext mode.

use std::net::{TcpListener, UdpSocket};
use std::path::Path;

use kindred_launcher::free_ports;
use kindred_tests::dev::DevCluster;
use kindred_tests::{MACHINE_LOCK, kindred, run_test};

use crate::support::{json_output, temp_dir};

const DEFAULT_ADDRESS: &str = "127.0.0.1:7400";

#[track_caller]
fn assert_refused(data: &Path, flags: &[&str], expected: &str) {
    let output = kindred().unwrap().args(["dev", "--plaintext", "--data"]).arg(data).args(flags).output().unwrap();
    assert!(!output.status.success() && String::from_utf8_lossy(&output.stderr).contains(expected), "{output:?}");
}

#[tokio::test]
async fn concurrent_clusters_start_and_one_gets_the_default_port() {
    // No other test may take the default port meanwhile. A program outside the tests may already have it.
    let _exclusive = MACHINE_LOCK.write().await;
    let is_free = TcpListener::bind(DEFAULT_ADDRESS).is_ok() && UdpSocket::bind(DEFAULT_ADDRESS).is_ok();
    let start = || DevCluster::start(&["--plaintext"]);
    let (one, other) = tokio::try_join!(start(), start()).unwrap();
    let on_default = [&one, &other].iter().filter(|dev| dev.addresses("gateway")[0] == DEFAULT_ADDRESS).count();
    assert!(on_default == 1 || !is_free, "{} {}", one.info, other.info);

    let mut ctl = if on_default == 1 { kindred() } else { one.command() }.unwrap();
    let nodes = json_output(&ctl.args(["ctl", "--plaintext", "--output", "json", "node", "list"]).output().unwrap());
    assert!(nodes.to_string().contains("chennai-0"), "{nodes}");
    tokio::try_join!(one.stop(), other.stop()).unwrap();
}

#[tokio::test]
async fn data_directory_keeps_accounts_ports_and_shards() {
    run_test(async {
        let dir = temp_dir();
        // Rust and TOML escape a combining accent differently.
        let data = dir.path().join("cafe\u{301}");
        let flags = ["--plaintext", "--data", data.to_str().unwrap()];
        let phone = |dev: &DevCluster, args: &[&str]| {
            let mut phone = dev.command().unwrap();
            phone.current_dir(&dir).args(["phone", "--plaintext", "--output", "json"]).args(args);
            json_output(&phone.output().unwrap())
        };
        let ports = |dev: &DevCluster| ["gateway", "operations", "web"].map(|listener| dev.addresses(listener));

        let dev = DevCluster::start(&[&flags[..], &["--port", "0", "--shards", "2"]].concat()).await.unwrap();
        let session = phone(&dev, &["register", "alice"])["session"].to_string();
        let before = ports(&dev);
        let url = dev.info["url"].to_string();
        let backend = dev.info["backend"].clone();
        let first_port = before[0][0].rsplit(':').next().unwrap();
        assert_refused(&data, &[], &format!("the cluster in --data uses port {first_port}"));
        dev.stop().await.unwrap();
        assert_refused(&data, &["--shards", "3"], "was created with 2");

        let dev = DevCluster::start(&flags).await.unwrap();
        assert_eq!((ports(&dev), dev.info["url"].to_string()), (before, url));
        assert_eq!(dev.info["backend"], backend, "the app's settings stay valid");
        assert!(phone(&dev, &["list"]).to_string().contains(&session));
        dev.stop().await.unwrap();
    })
    .await;
}

#[tokio::test]
async fn port_flags_set_the_addresses() {
    // Exclusive, because `free_ports` would hand the ports above the first to other tests.
    let _exclusive = MACHINE_LOCK.write().await;
    let is_free = |first: &u16| (0..30).all(|offset| TcpListener::bind(("127.0.0.1", first + offset)).is_ok());
    let first = free_ports(100).unwrap().into_iter().find(is_free).unwrap();
    let flags = ["--plaintext", "--port", &first.to_string(), "--web-port", &(first + 7).to_string()];
    let dev = DevCluster::start(&[&flags[..], &["--backend-port", &(first + 8).to_string()]].concat()).await.unwrap();
    for (listener, offset) in [("gateway", 0), ("operations", 2), ("web", 7)] {
        assert_eq!(dev.addresses(listener), [0, 10, 20].map(|node| format!("127.0.0.1:{}", first + offset + node)));
    }
    assert_eq!(dev.info["backend"]["urls"][1], format!("http://127.0.0.1:{}", first + 18));
    dev.stop().await.unwrap();
}

#[test]
fn unusable_flags_are_refused_before_any_node_starts() {
    // The tests that choose their own ports must not run meanwhile.
    let _shared = MACHINE_LOCK.blocking_read();
    let dir = temp_dir();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = listener.local_addr().unwrap().port().to_string();
    let free = free_ports(1).unwrap()[0].to_string();
    for (flags, expected) in [
        (&["--port", &taken][..], format!("--port {taken} needs port {taken}")),
        (&["--port", "0", "--web-port", &taken], format!("--web-port {taken} needs port {taken}")),
        (&["--port", "0", "--node-port", &free, "--web-port", &free], "another listener of this cluster".into()),
        (&["--port", "0", "--public-port", &taken], format!("--public-port {taken} needs port {taken}")),
        (&["--port", "0", "--demo-assets", "missing"], "it has no index.html".into()),
        (&["--port", "0", "--recovery-wait", "60"], "needs a unit".into()),
        (&["--port", "0", "--backend-port", &taken], format!("--backend-port {taken} needs port {taken}")),
        (&["--port", "0", "--webhook", "localhost:3000/hook"], "--webhook: it does not begin with http".into()),
        (&["--port", "0", "--link-url", "link.example.com"], "--link-url".into()),
        (&["--port", "0", "--lan-port", "0"], "--lan [<ADDRESS>]".into()),
        (&["--port", "65535"], "needs ports above 65535".into()),
        (&["--port", "0", "--shards", "0"], "shards_per_region must be between 1 and".into()),
    ] {
        assert_refused(dir.path(), flags, &expected);
        assert!(!dir.path().join("amsterdam-0/kindred.toml").exists(), "{flags:?} would be remembered");
    }
}
