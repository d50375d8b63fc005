//! A server that cannot serve says so: certificates, open files, logging and signals. One node is enough for these.

#[path = "../../../../crates/wire/tests/wire/support/mod.rs"]
mod certificates;

use std::io::Write as _;
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{Command, Output, Stdio};
use std::time::Duration;

use kindred_launcher::{Signal, free_ports};
use kindred_tests::http::{get, metric};
use kindred_tests::{binary, run_test};
use kindred_wire::net::channel;
use rustix::process::{Pid, Resource, Rlimit, kill_process, prlimit};
use tokio::io::AsyncReadExt as _;
use tokio::net::TcpStream;
use tokio::time::Instant;
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;

use self::certificates::{Authority, expires_in};
use crate::support::{KillOnDrop, net, temp_dir, wait_for, wait_ready, wait_unready};

const EXPIRY: &str = "kindred_wire_tls_certificate_expiry_timestamp_seconds";
const SERVE: &[&str] = &["serve", "--config", "kindred.toml", "--lifeline"];
const CHECK: &[&str] = &["serve", "--config", "kindred.toml", "--check"];
const YEAR_S: i64 = 365 * 24 * 60 * 60;

/// The files of a cluster whose only node is `a`. Commands run in its directory.
struct Fixture {
    dir: tempfile::TempDir,
    ca: Authority,
    gateway: String,
    operations: String,
}

impl Fixture {
    fn new() -> Self {
        let [gateway, peer, operations] = addresses();
        let fixture = Self { dir: temp_dir(), ca: Authority::new("test"), gateway, operations };
        let config = format!(
            "node = {{ name = 'a', region = 'eu', data_dir = 'data', worker_threads = 1 }}\n\
             listen = {{ gateway = '{}', node = '{peer}', operations = '{}' }}\n\
             tls = {{ mode = 'mutual', certificate = 'a.pem', key = 'a.key', trust = 'ca.pem' }}\n\
             cluster = {{ regions = ['eu'], key_encryption_key = 'keys', bootstrap = 'auto', \
             peers = {{ a = '{peer}' }} }}\n\
             limits = {{ handshake_ms = 60000 }}\n",
            fixture.gateway, fixture.operations
        );
        std::fs::write(fixture.path("kindred.toml"), config).unwrap();
        std::fs::write(fixture.path("ca.pem"), &fixture.ca.pem).unwrap();
        fixture.issue("a", YEAR_S);
        fixture.issue("gateway", YEAR_S);
        assert_exit(&mut fixture.command("", &["keys", "new", "--regions", "eu", "--out", "keys"]), 0, "");
        fixture
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.path().join(name)
    }

    /// Writes a certificate for `a` or `gateway` that expires in `seconds`.
    fn issue(&self, holder: &str, seconds: i64) {
        let role = if holder == "a" { "node" } else { holder };
        let issued = self.ca.issue_with(&[&format!("spiffe://kindred/t/{role}/{holder}")], expires_in(seconds));
        std::fs::write(self.path(&format!("{holder}.key")), issued.key).unwrap();
        std::fs::write(self.path(&format!("{holder}.pem")), issued.pem).unwrap();
    }

    /// A `kindred` command that runs after the shell command `prelude`.
    fn command(&self, prelude: &str, arguments: &[&str]) -> Command {
        let mut command = kindred_launcher::command("sh".as_ref(), None);
        command.args(["-ec", &format!("{prelude}\nexec \"$@\""), "sh"]).arg(binary().unwrap()).args(arguments);
        command.current_dir(self.dir.path()).env("KINDRED_ADDRESS", &self.gateway).env("KINDRED_TLS", ".");
        command
    }

    /// Starts a server that logs to the file `name`.
    fn spawn(&self, name: &str, prelude: &str, arguments: &[&str]) -> Process {
        Process::spawn(self.command(prelude, arguments).stderr(std::fs::File::create(self.path(name)).unwrap()))
    }

    async fn start(&self, prelude: &str) -> Process {
        let node = self.spawn("node.log", prelude, SERVE);
        wait_ready(&self.operations).await.unwrap();
        node
    }

    async fn wait_logged(&self, name: &str, parts: &[&str]) {
        wait_for(&format!("a log line with {parts:?}"), async || {
            let log = std::fs::read_to_string(self.path(name)).unwrap();
            if log.lines().any(|line| parts.iter().all(|part| line.contains(part))) { Ok(()) } else { Err(log) }
        })
        .await;
    }

    /// Makes `server` load a certificate that is about to expire, and waits until it is unready.
    async fn expire(&self, holder: &str, server: &Process, operations: &str) {
        // A busy server can miss a certificate's whole lifetime, and then needs another.
        let mut issued_at: Option<Instant> = None;
        wait_for("the certificate to expire", async || {
            let (code, body) = get(operations, "/readyz").await?;
            if code == 503 && body.contains(&format!("{holder}.pem: the certificate")) && body.contains("expired at") {
                return Ok(());
            }
            if issued_at.is_none_or(|at| at.elapsed() > Duration::from_secs(5)) {
                issued_at = Some(Instant::now());
                self.issue(holder, 2);
                server.signal(Signal::HUP);
            }
            Err(body)
        })
        .await;
    }
}

struct Process(KillOnDrop);

impl Process {
    fn spawn(command: &mut Command) -> Self {
        Self(KillOnDrop(command.stdin(Stdio::piped()).spawn().unwrap()))
    }

    fn pid(&self) -> Pid {
        Pid::from_child(&self.0.0)
    }

    fn signal(&self, signal: Signal) {
        kill_process(self.pid(), signal).unwrap();
    }

    fn exit_code(&mut self) -> Result<Option<i32>, String> {
        self.0.0.try_wait().unwrap().map(|status| status.code()).ok_or_else(|| "it is still running".to_owned())
    }

    async fn wait(&mut self) -> Option<i32> {
        wait_for("the process to exit", async || self.exit_code()).await
    }

    async fn stop(mut self, signal: Signal) -> Option<i32> {
        self.signal(signal);
        self.wait().await
    }
}

fn addresses<const N: usize>() -> [String; N] {
    let ports = free_ports(N).unwrap();
    std::array::from_fn(|index| format!("127.0.0.1:{}", ports[index]))
}

#[track_caller]
fn assert_exit(command: &mut Command, code: i32, in_stderr: &str) -> Output {
    let output = command.stdin(Stdio::null()).output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(String::from_utf8_lossy(&output.stderr).contains(in_stderr), "{output:?}");
    output
}

async fn wait_metric(operations: &str, name: &str, labels: &str, at_least: f64) -> f64 {
    wait_for(&format!("{name} to reach {at_least}"), async || {
        let value = metric(&get(operations, "/metrics").await?.1, name, labels);
        value.filter(|value| *value >= at_least).ok_or_else(|| format!("{value:?}"))
    })
    .await
}

/// The writing end of a pipe whose reader has gone.
fn closed_pipe() -> Stdio {
    std::io::pipe().unwrap().1.into()
}

/// Opens connections that send nothing.
async fn connect(address: &str, count: usize) -> Vec<TcpStream> {
    let mut held = Vec::new();
    for _ in 0..count {
        held.push(TcpStream::connect(address).await.unwrap());
    }
    held
}

/// Like [`connect`], and waits until the server closes the last connection.
async fn overfill(address: &str, count: usize) -> Vec<TcpStream> {
    let mut held = connect(address, count).await;
    futures::future::select_all(held.iter_mut().map(|stream| Box::pin(stream.read_u8()))).await.0.unwrap_err();
    held
}

#[tokio::test]
async fn node_is_unready_while_its_certificate_is_expired() {
    run_test(async {
        let fixture = Fixture::new();
        let node = fixture.start("").await;
        fixture.wait_logged("node.log", &["starting kindred", env!("CARGO_PKG_VERSION"), "commit"]).await;
        let first_expiry = wait_metric(&fixture.operations, EXPIRY, "", 1.0).await;
        // Only a connection that was opened earlier can reach the health service later.
        let mut health = HealthClient::new(channel(net(fixture.dir.path(), "gateway"), &fixture.gateway).unwrap());
        let mut wait_health = async |expected: ServingStatus| {
            wait_for("the health status", async || {
                let reply = health.check(HealthCheckRequest::default()).await.map_err(|error| error.to_string())?;
                if reply.get_ref().status() == expected { Ok(()) } else { Err(format!("{reply:?}")) }
            })
            .await;
        };
        wait_health(ServingStatus::Serving).await;

        fixture.expire("a", &node, &fixture.operations).await;
        wait_health(ServingStatus::NotServing).await;
        fixture.wait_logged("node.log", &["WARN", "a.pem", "expires at"]).await;
        fixture.wait_logged("node.log", &["WARN", "not ready", "a.pem", "expired at"]).await;
        assert_eq!(get(&fixture.operations, "/livez").await.unwrap().0, 200);

        fixture.issue("a", -60);
        node.signal(Signal::HUP);
        fixture.wait_logged("node.log", &["rejected new TLS files", "a.pem", "expired at"]).await;
        wait_unready(&fixture.operations, "a.pem").await;
        for arguments in [CHECK, SERVE] {
            assert_exit(&mut fixture.command("", arguments), 2, "expired at");
        }

        fixture.issue("a", 2 * YEAR_S);
        node.signal(Signal::HUP);
        wait_ready(&fixture.operations).await.unwrap();
        wait_health(ServingStatus::Serving).await;
        wait_metric(&fixture.operations, EXPIRY, "", first_expiry + YEAR_S as f64).await;

        fixture.issue("a", 3_600);
        assert_exit(&mut fixture.command("", CHECK), 0, "; renew it");
        fixture.issue("gateway", -60);
        assert_exit(&mut fixture.command("", &["phone", "register", "ann"]), 2, "expired at");
    })
    .await;
}

#[tokio::test]
async fn connections_leave_descriptors_for_probes_and_the_store() {
    run_test(async {
        let fixture = Fixture::new();
        assert_exit(&mut fixture.command("ulimit -n 256", CHECK), 0, "the limit on open files is 256");
        // The soft limit is raised to the hard one, which leaves room for about 60 gateway connections.
        let node = fixture.start("ulimit -Sn 64; ulimit -Hn 800").await;
        fixture.wait_logged("node.log", &["WARN", "open files is 800", "limits.connections_max from 4096"]).await;
        let held = overfill(&fixture.gateway, 100).await;
        let refused = "kindred_node_connections_refused_total";
        wait_metric(&fixture.operations, refused, "listener=\"gateway\",why=\"full\"", 1.0).await;
        assert_eq!(get(&fixture.operations, "/livez").await.unwrap().0, 200);

        // If descriptors run out all the same, new clients are refused instead of left waiting.
        let limit = |current| Rlimit { current: Some(current), maximum: Some(800) };
        prlimit(Some(node.pid()), Resource::Nofile, limit(64)).unwrap();
        overfill(&fixture.gateway, 60).await;
        fixture.wait_logged("node.log", &["WARN", "cannot accept connections", "Too many open files"]).await;
        prlimit(Some(node.pid()), Resource::Nofile, limit(800)).unwrap();
        drop(held);
        wait_metric(&fixture.operations, "kindred_wire_accept_errors_total", "", 1.0).await;
        assert_exit(&mut fixture.command("", &["phone", "register", "ann"]), 0, "");
    })
    .await;
}

#[tokio::test]
async fn node_works_while_its_log_reader_is_gone_or_stalled() {
    run_test(async {
        let fixture = Fixture::new();
        let (_reader, mut full) = UnixStream::pair().unwrap();
        full.set_nonblocking(true).unwrap();
        while full.write(b"x").is_ok() {}
        full.set_nonblocking(false).unwrap();
        let stalled = || Stdio::from(OwnedFd::from(full.try_clone().unwrap()));
        // Tracing everything overflows the queue.
        for (stderr, prelude) in [(closed_pipe(), ""), (stalled(), "export KINDRED_TELEMETRY__LOG=trace")] {
            let node = Process::spawn(fixture.command(prelude, SERVE).stderr(stderr).stdout(Stdio::null()));
            wait_ready(&fixture.operations).await.unwrap();
            wait_metric(&fixture.operations, "kindred_process_log_lines_dropped_total", "", 1.0).await;
            for reloads in [1.0, 2.0] {
                fixture.issue("a", YEAR_S);
                node.signal(Signal::HUP);
                wait_metric(&fixture.operations, "kindred_wire_tls_reloads_total", "outcome=\"taken\"", reloads).await;
            }
            // A second node finds the data directory locked, and exits although it cannot say so.
            assert_eq!(Process::spawn(fixture.command("", SERVE).stderr(stalled())).wait().await, Some(1));
            assert_eq!(node.stop(Signal::TERM).await, Some(0));
        }
    })
    .await;
}

#[tokio::test]
async fn sidecar_handles_open_files_certificates_and_signals_like_a_node() {
    run_test(async {
        let fixture = Fixture::new();
        let _node = fixture.start("").await;
        let [checks, operations] = addresses();
        let edge = ["edge", "--lifeline", "--listen", &checks, "--listen-operations", &operations];
        let cramped = fixture.spawn("edge.log", "ulimit -n 100", &edge);
        wait_ready(&operations).await.unwrap();
        fixture.wait_logged("edge.log", &["WARN", "the limit on open files is 100"]).await;
        assert_eq!(cramped.stop(Signal::INT).await, Some(0));

        let sidecar = fixture.spawn("edge.log", "ulimit -n 200", &edge);
        wait_ready(&operations).await.unwrap();
        fixture.wait_logged("edge.log", &["starting kindred", "commit"]).await;
        fixture.wait_logged("edge.log", &["WARN", "open files is 200", "--listen from 4096"]).await;
        let _held = connect(&checks, 210).await;
        wait_metric(&operations, EXPIRY, "", 1.0).await;

        fixture.expire("gateway", &sidecar, &operations).await;
        fixture.wait_logged("edge.log", &["WARN", "not ready", "gateway.pem", "expired at"]).await;
        fixture.issue("gateway", YEAR_S);
        sidecar.signal(Signal::HUP);
        wait_ready(&operations).await.unwrap();
        assert_eq!(sidecar.stop(Signal::INT).await, Some(0));
    })
    .await;
}

#[tokio::test]
async fn public_gateway_leaves_descriptors_for_its_probes() {
    run_test(async {
        let fixture = Fixture::new();
        let _node = fixture.start("").await;
        let [public, operations] = addresses();
        let serve = ["gateway", "--lifeline", "--listen", &public, "--listen-operations", &operations];
        let lenient = ["--open-registration", "--read-timeout", "60s", "--max-connections-per-address", "1000"];
        let arguments = [&serve[..], &lenient].concat();
        let gateway = fixture.spawn("gateway.log", "ulimit -n 300", &arguments);
        wait_ready(&operations).await.unwrap();
        fixture.wait_logged("gateway.log", &["WARN", "open files is 300", "--max-connections from"]).await;
        let held = connect(&public, 310).await;
        assert_eq!(get(&operations, "/readyz").await.unwrap().0, 200);
        drop(held);
        assert_eq!(gateway.stop(Signal::INT).await, Some(0));
    })
    .await;
}

#[test]
fn closed_output_does_not_panic() {
    let fixture = Fixture::new();
    let certificates = ["certificates", "--nodes", "b", "--out", "other"];
    assert_eq!(assert_exit(fixture.command("", &certificates).stdout(closed_pipe()), 141, "").stderr, b"");
    assert_exit(&mut fixture.command("exec >/dev/full", CHECK), 1, "kindred: failed printing to stdout");
    assert_exit(fixture.command("", &["serve", "--config", "missing.toml"]).stderr(closed_pipe()), 2, "");
}

#[tokio::test]
async fn first_signal_stops_a_starting_node_gracefully_and_the_second_at_once() {
    run_test(async {
        let fixture = Fixture::new();
        // Start-up blocks on reading the keys, until the test writes them.
        let keys = std::fs::read(fixture.path("keys")).unwrap();
        std::fs::remove_file(fixture.path("keys")).unwrap();
        assert_exit(Command::new("mkfifo").args(["-m", "600"]).arg(fixture.path("keys")), 0, "");
        let start = async || {
            let node = fixture.spawn("node.log", "", SERVE);
            let open = || tokio::net::unix::pipe::OpenOptions::new().open_sender(fixture.path("keys"));
            let fifo = wait_for("the node to read its keys", async || open().map_err(|error| error.to_string())).await;
            (node, std::fs::File::from(fifo.into_blocking_fd().unwrap()))
        };

        let (mut node, mut fifo) = start().await;
        node.signal(Signal::HUP);
        node.signal(Signal::INT);
        fifo.write_all(&keys).unwrap();
        drop(fifo);
        assert_eq!(node.wait().await, Some(0));
        fixture.wait_logged("node.log", &["INFO", "stopped"]).await;

        let (mut node, _fifo) = start().await;
        let code = wait_for("a repeated signal to end the node", async || {
            node.signal(Signal::TERM);
            node.exit_code()
        });
        assert_eq!(code.await, Some(143));
    })
    .await;
}

#[tokio::test]
async fn device_commands_stop_gracefully_on_every_signal() {
    run_test(async {
        let fixture = Fixture::new();
        let _node = fixture.start("").await;
        assert_exit(&mut fixture.command("", &["phone", "register", "ann"]), 0, "");
        for signal in [Signal::INT, Signal::TERM] {
            let watch = fixture.spawn("watch.log", "exec >&2", &["phone", "watch"]);
            fixture.wait_logged("watch.log", &["watching ann"]).await;
            assert_eq!(watch.stop(signal).await, Some(0));
            let companion = fixture.spawn("companion.log", "exec >&2", &["companion", "--output", "json"]);
            fixture.wait_logged("companion.log", &["\"qr\""]).await;
            assert_eq!(companion.stop(signal).await, Some(1));
            fixture.wait_logged("companion.log", &["nothing was linked"]).await;
        }
    })
    .await;
}

#[tokio::test]
async fn dev_cleans_up_when_stopped_during_start_up() {
    run_test(async {
        let fixture = Fixture::new();
        std::fs::create_dir(fixture.path("tmp")).unwrap();
        let dev = fixture.spawn("dev.log", "export TMPDIR=$PWD/tmp; exec >&2", &["dev", "--port", "0"]);
        let leftovers = || std::fs::read_dir(fixture.path("tmp")).unwrap().count();
        wait_for("the data directory", async || if leftovers() > 0 { Ok(()) } else { Err("none".into()) }).await;
        assert_eq!((dev.stop(Signal::TERM).await, leftovers()), (Some(0), 0));
    })
    .await;
}

#[tokio::test]
async fn check_verifies_the_data_directory_without_changing_it() {
    run_test(async {
        let fixture = Fixture::new();
        let other_shards = "export KINDRED_CLUSTER__SHARDS_PER_REGION=2";
        assert_exit(&mut fixture.command(other_shards, CHECK), 0, "");
        assert!(!fixture.path("data").exists());
        let node = fixture.start("").await;
        assert_exit(&mut fixture.command("", CHECK), 0, "");
        assert_exit(&mut fixture.command(other_shards, CHECK), 2, "cluster.shards_per_region");
        assert_eq!(node.stop(Signal::TERM).await, Some(0));

        let files = || {
            let paths = std::fs::read_dir(fixture.path("data")).unwrap().map(|entry| entry.unwrap().path());
            std::collections::BTreeMap::from_iter(paths.map(|path| (path.clone(), std::fs::read(path).ok())))
        };
        let before = files();
        assert_exit(&mut fixture.command("", CHECK), 0, "");
        assert!(files() == before, "--check changed the data directory");
        assert_eq!(fixture.spawn("node.log", other_shards, SERVE).wait().await, Some(2));
        fixture.wait_logged("node.log", &["cluster.shards_per_region"]).await;
    })
    .await;
}
