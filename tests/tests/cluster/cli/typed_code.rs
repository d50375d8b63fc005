//! Pairing through the CLI: by typed code, and by QR code while a node stops.

use std::io::{BufRead as _, BufReader};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use kindred_launcher::Signal;
use kindred_tests::{Cluster, Options, kindred, run_test};
use serde_json::Value;

use crate::support::{KillOnDrop, addresses, exit_and_json};

struct Cli<'a> {
    dir: &'a Path,
    address: String,
    tls: PathBuf,
}

impl Cli<'_> {
    fn command(&self, args: &[&str]) -> std::process::Command {
        let mut command = kindred().unwrap();
        command.current_dir(self.dir).env("KINDRED_ADDRESS", &self.address).env("KINDRED_TLS", &self.tls);
        command.args(args).args(["--output", "json"]);
        command
    }

    fn phone(&self, args: &[&str]) -> (i32, Value) {
        let args: Vec<_> = ["phone", "--keys", "phone.json"].into_iter().chain(args.iter().copied()).collect();
        exit_and_json(&self.command(&args).output().unwrap())
    }

    fn follow(&self, args: &[&str]) -> EventStream {
        let mut child = self.command(args).stdout(Stdio::piped()).spawn().unwrap();
        let lines = BufReader::new(child.stdout.take().unwrap()).lines();
        EventStream { child: KillOnDrop(child), lines: Box::new(lines.map(Result::unwrap)) }
    }
}

struct EventStream {
    child: KillOnDrop,
    lines: Box<dyn Iterator<Item = String>>,
}

impl EventStream {
    fn next(&mut self, event: &str) -> Value {
        let line = self.lines.next().unwrap_or_else(|| panic!("the command exited before {event}"));
        let value: Value = serde_json::from_str(&line).unwrap();
        assert_eq!(value["event"], event, "{value}");
        value
    }
}

/// Returns a different valid code by shifting each letter by one.
fn wrong_code(code: &str) -> String {
    let alphabet = kindred_core::code::ALPHABET;
    let shift = |letter: u8| match alphabet.iter().position(|l| *l == letter) {
        Some(index) => char::from(alphabet[(index + 1) % alphabet.len()]),
        None => char::from(letter),
    };
    code.bytes().map(shift).collect()
}

fn pair_by_code(cli: &Cli<'_>) {
    assert_eq!(cli.phone(&["register", "ann"]).0, 0);
    let mut companion =
        cli.follow(&["companion", "--keys", "desk.json", "--key-type", "p256", "--code", "--account", "ann"]);
    let code = companion.next("offered")["code"].as_str().unwrap().to_owned();

    // A wrong code costs one attempt and reports how many remain. Retry until the request has reached the account.
    let (exit, reply) = (0..100)
        .map(|_| cli.phone(&["scan", "--code", &wrong_code(&code)]))
        .find(|(_, reply)| !reply.as_str().is_some_and(|reply| reply.contains("TICKET_NOT_FOUND")))
        .unwrap();
    assert!(exit == 3 && reply.as_str().unwrap().contains("CODE_MISMATCH (left 4)"), "{exit} {reply}");

    // A watch that starts now still receives the pending request.
    let mut watch = cli.follow(&["phone", "--keys", "phone.json", "watch"]);
    assert_eq!(watch.next("link_requested")["device"]["display_name"], "desk");

    let (exit, scanned) = cli.phone(&["scan", "--code", &code.to_lowercase()]);
    let number = scanned["number"].as_str().unwrap().to_owned();
    let displayed = companion.next("scanned");
    assert_eq!((exit, displayed["number"].as_str()), (0, Some(number.as_str())), "both show the same number");

    let wrong_number = if number == "0000" { "0001" } else { "0000" };
    assert_eq!(cli.phone(&["approve", "--code", &code, "--number", wrong_number]).0, 3);
    let (exit, linked) = cli.phone(&["approve", "--code", &code, "--number", &number]);
    assert_eq!(exit, 0, "{linked}");
    let session = companion.next("linked")["session"].clone();
    assert!(session["session"] == linked["session"] && session["key_type"] == "p256", "{session}");
    assert!(companion.child.0.wait().unwrap().success());
}

/// A stranger requests a code for the account after its owner did. The owner's still links.
fn pair_despite_a_newer_code(cli: &Cli<'_>) {
    let mut watch = cli.follow(&["phone", "--keys", "phone.json", "watch"]);
    let mut request_code = |name: &str| {
        let mut companion = cli.follow(&["companion", "--keys", &format!("{name}.json"), "--code", "--account", "ann"]);
        let code = companion.next("offered")["code"].as_str().unwrap().to_owned();
        let is_announced = |line: String| line.contains("link_requested") && line.contains(&format!("\"{name}\""));
        assert!(watch.lines.any(is_announced), "the request of {name} did not reach the account");
        (companion, code)
    };
    let (mut owner, code) = request_code("owner");
    let (mut stranger, _) = request_code("stranger");
    let (exit, scanned) = cli.phone(&["scan", "--code", &code]);
    assert_eq!((exit, &scanned["device"]["display_name"]), (0, &Value::from("owner")), "{scanned}");
    let number = owner.next("scanned")["number"].as_str().unwrap().to_owned();
    let (exit, linked) = cli.phone(&["approve", "--code", &code, "--number", &number]);
    assert_eq!((exit, &linked["policy_version"]), (0, &Value::from(0)), "{linked}");
    assert!(stranger.child.0.try_wait().unwrap().is_none(), "the stranger is told nothing");
}

/// The shorter of the two devices' lifetimes must be an hour.
fn pair_for_a_time(cli: &Cli<'_>, flags: &[&str], lifetime: &str) {
    let mut watch = flags.contains(&"--join").then(|| cli.follow(&["phone", "--keys", "phone.json", "watch"]));
    let mut companion = cli.follow(&[&["companion"], flags].concat());
    let code = companion.next("offered")["code"].as_str().unwrap().to_owned();
    if let Some(watch) = &mut watch {
        assert!(watch.lines.any(|line| line.contains("link_requested") && line.contains("tablet")));
    }
    let (exit, scanned) = cli.phone(&["scan", "--code", &code]);
    assert_eq!(exit, 0, "{scanned}");
    let number = companion.next("scanned")["number"].as_str().unwrap().to_owned();
    let (exit, linked) = cli.phone(&["approve", "--code", &code, "--number", &number, "--lifetime", lifetime]);
    assert_eq!(exit, 0, "{linked}");
    let (_, why) = cli.phone(&["why", linked["session"].as_str().unwrap()]);
    assert!(why["active"]["lifetime_ms"] == 3_600_000 && why["active"]["joined"] == false, "{why}");
}

#[tokio::test]
async fn typed_code_links_only_with_the_matching_number_and_survives_newer_codes() {
    run_test(async {
        let cluster =
            Cluster::start_with(Options::default(), |node| node.set_env("KINDRED_ACCOUNTS__JOIN", "approval"));
        let cluster = cluster.await.unwrap();
        let address = addresses(&cluster);
        let tls = cluster.tls_dir();
        tokio::task::spawn_blocking(move || {
            let dir = tempfile::tempdir().unwrap();
            let cli = Cli { dir: dir.path(), address, tls };
            pair_by_code(&cli);
            pair_despite_a_newer_code(&cli);
            pair_for_a_time(&cli, &["--keys", "library.json", "--code", "--lifetime", "1h"], "2h");
            pair_for_a_time(&cli, &["--keys", "tablet.json", "--join", "ann", "--lifetime", "2h"], "1h");
        })
        .await
        .unwrap();
    })
    .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn qr_code_survives_a_shutdown_and_is_replaced_after_a_crash() {
    run_test(async {
        let mut cluster = Cluster::start(Options::default()).await.unwrap();
        let dir = tempfile::tempdir().unwrap();
        let cli = Cli { dir: dir.path(), address: addresses(&cluster), tls: cluster.tls_dir() };
        assert_eq!(cli.phone(&["register", "ann"]).0, 0);
        for (keys, signal) in [("kept.json", Signal::TERM), ("lost.json", Signal::KILL)] {
            cluster.wait_serving().await.unwrap();
            cluster.wait_home_leader(0).await.unwrap();
            let mut companion = cli.follow(&["companion", "--keys", keys]);
            let mut offer = companion.next("offered");
            cluster.nodes[0].signal(signal).unwrap();
            cluster.nodes[0].wait_exit(Duration::from_secs(30)).await.unwrap();
            if signal == Signal::KILL {
                offer = companion.next("offered");
            }
            let qr = offer["qr"].as_str().unwrap();
            let (exit, scanned) = cli.phone(&["scan", qr]);
            assert_eq!(exit, 0, "{scanned}");
            let (exit, linked) = cli.phone(&["approve", qr]);
            assert_eq!(exit, 0, "{linked}");
            assert!(companion.child.0.wait().unwrap().success());
            cluster.nodes[0].spawn().unwrap();
        }
    })
    .await;
}
