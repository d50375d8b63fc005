//! `kindred bench outage`: verifies fail-static behaviour. It kills all nodes and checks every session at an in-process
//! gateway and at a `kindred edge` sidecar. It then restarts the nodes, unlinks some sessions and verifies that exactly
//! those are refused. Checks are not retried.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, BufRead as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::time::Duration;

use anyhow::Context as _;
use futures::StreamExt as _;
use kindred_client::gateway::{Gateway, Options, Verdict};
use kindred_client::{Client, LinkedDevice, request_id};
use kindred_connect::RpcContext as _;
use kindred_core::env::Env;
use kindred_launcher::free_ports;
use kindred_process::output::{self, Exit, Output, table};
use kindred_process::server_binary;
use kindred_reports::records::json_list;
use kindred_wire::token::Audience;
use serde_json::json;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::TcpStream;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep, timeout};

use crate::harness::bulk_import::TestAccount;
use crate::harness::{ClusterArgs, Harness, print_status, progress};
use crate::loadgen::driver::{CallResult, Pace, RunLength, drive};
use crate::loadgen::stats::CallStats;

const RENEW_CONCURRENCY: usize = 32;
/// Connections to the sidecar, each with one request in flight.
const SIDECAR_CONNECTIONS: usize = 32;
/// Time allowed for the gateways to accept tokens, and for restarted nodes to become ready.
const READY_TIMEOUT: Duration = Duration::from_secs(60);
/// Time allowed for a revocation to reach a gateway.
const REVOCATION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL_INTERVAL: Duration = Duration::from_millis(1);

#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Number of sessions, each with its own device key.
    #[arg(long, default_value_t = 100_000, value_parser = clap::value_parser!(u32).range(10..=10_000_000))]
    sessions: u32,
    /// Number of companions to unlink, one at a time, after the nodes restart.
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u32).range(2..=10_000))]
    unlinked: u32,
    /// Also check every session with this example gateway while the nodes are down. Build it with `cargo build
    /// --workspace --example gateway`.
    #[arg(long, value_name = "PROGRAM", conflicts_with = "plaintext")]
    example: Option<PathBuf>,
    #[command(flatten)]
    local: ClusterArgs,
    /// Output format.
    #[arg(long, value_enum, default_value_t)]
    output: Output,
}

struct TokenCase {
    token: String,
    expected: &'static str,
}

struct Pass {
    checker: &'static str,
    phase: &'static str,
    stats: CallStats,
}

pub(super) async fn run(args: &Args) -> anyhow::Result<()> {
    let count = args.sessions as usize;
    let unlinked = args.unlinked as usize;
    if unlinked > count / 2 {
        return Err(Exit::usage("--unlinked must be at most half of --sessions"));
    }
    let env = kindred_client::env::real();
    let mut harness = Harness::start(&env, &args.local, "kindred", 3, 1).await?;
    let accounts = harness.import_accounts(count).await?;
    let companions = accounts.iter().flat_map(|account| account.companions.iter().map(move |c| (account, c)));
    let companions: Vec<_> = companions.collect();
    let (to_unlink, to_keep) =
        companions.split_at_checked(unlinked).context("--unlinked exceeds the number of companions")?;
    let primaries = accounts.iter().map(|account| (account.home, &account.primary));
    // The companions to unlink come last.
    let devices =
        primaries.chain(to_keep.iter().chain(to_unlink).map(|(account, companion)| (account.home, *companion)));
    let mut cases = harness.renew_tokens(devices.collect()).await?;
    let gateways = Gateways::start(&harness, &env, &cases).await?;
    let example =
        args.example.as_deref().map(|program| ExampleGateway::start(program, &harness, &cases[0])).transpose()?;

    harness.cluster.kill_all();
    print_status("killed all nodes");
    let mut passes = vec![
        gateways.gateway("no node", &cases).await?,
        gateways.sidecar("no node, first check", &cases).await?,
        gateways.sidecar("no node, known token", &cases).await?,
    ];
    if let Some(example) = example.map(RefCell::new) {
        let check = async |_: usize, case: &TokenCase| example.borrow_mut().expect_accepted(case);
        passes.push(Pass { checker: "example gateway", phase: "no node", stats: check_all(&cases, 1, check).await? });
    }
    for node in &mut harness.cluster.nodes {
        node.spawn()?;
    }
    harness.cluster.wait_ready(READY_TIMEOUT).await?;
    harness.wait_for_home_leaders().await?;
    print_status("restarted all nodes");
    let refused = gateways.unlink_all(&harness, to_unlink, &mut cases[count - unlinked..]).await?;
    passes.push(gateways.gateway("nodes are back", &cases).await?);
    passes.push(gateways.sidecar("nodes are back", &cases).await?);
    harness.cluster.kill_all();
    report(args, &passes, &refused)
}

impl Harness<'_> {
    /// Renews a token for each device, preserving order.
    async fn renew_tokens(&self, devices: Vec<(usize, &LinkedDevice)>) -> anyhow::Result<Vec<TokenCase>> {
        let bar = progress(devices.len(), "tokens");
        let renewed = futures::stream::iter(devices).map(async |(home, device)| {
            let client = &self.fixtures.clients[home];
            let request = request_id(self.fixtures.env);
            let reply = client.renew_token(device, Audience::Edge, || 0, request).await;
            bar.inc(1);
            let token = reply.rpc_context("renew")?.token.context("the renewal reply has no token")?.jwt;
            Ok::<_, anyhow::Error>(TokenCase { token, expected: "VALID" })
        });
        let cases: Vec<_> = renewed.buffered(RENEW_CONCURRENCY).collect().await;
        bar.finish_and_clear();
        cases.into_iter().collect()
    }
}

struct Gateways {
    gateway: Gateway,
    sidecar: Sidecar,
}

impl Gateways {
    async fn start(harness: &Harness<'_>, env: &Env, cases: &[TokenCase]) -> anyhow::Result<Self> {
        let client = Client::connect(harness.net.clone(), &harness.cluster.gateways())?;
        let tokens_max = (2 * cases.len()).max(1_000);
        let gateway = Gateway::start(&client, env, Options { tokens_max, ..Options::default() })?;
        let sidecar = Sidecar::start(harness, tokens_max)?;
        let gateways = Self { gateway, sidecar };
        // These tokens cover all regions, so every region's keys must be loaded.
        let ready = async {
            for case in cases.iter().take(SIDECAR_CONNECTIONS) {
                while verdict_name(&gateways.gateway.check(&case.token)) != "VALID" {
                    sleep(POLL_INTERVAL).await;
                }
                while gateways.sidecar.verdict(0, &case.token).await.as_deref().ok() != Some("VALID") {
                    sleep(POLL_INTERVAL).await;
                }
            }
        };
        timeout(READY_TIMEOUT, ready).await.context("the gateways did not accept valid tokens in time")?;
        Ok(gateways)
    }

    async fn gateway(&self, phase: &'static str, cases: &[TokenCase]) -> anyhow::Result<Pass> {
        let check =
            async |_: usize, case: &TokenCase| expect_verdict(verdict_name(&self.gateway.check(&case.token)), case);
        Ok(Pass { checker: "gateway", phase, stats: check_all(cases, 1, check).await? })
    }

    async fn sidecar(&self, phase: &'static str, cases: &[TokenCase]) -> anyhow::Result<Pass> {
        let check = async |connection: usize, case: &TokenCase| {
            let actual = self.sidecar.verdict(connection, &case.token).await.map_err(|error| error.to_string())?;
            expect_verdict(actual, case)
        };
        Ok(Pass { checker: "sidecar", phase, stats: check_all(cases, SIDECAR_CONNECTIONS, check).await? })
    }

    /// Unlinks the companions and measures the time from each reply until the sidecar refuses the token.
    async fn unlink_all(
        &self,
        harness: &Harness<'_>,
        companions: &[(&TestAccount, &LinkedDevice)],
        cases: &mut [TokenCase],
    ) -> anyhow::Result<CallStats> {
        let mut stats = CallStats::new()?;
        let bar = progress(cases.len(), "sessions unlinked");
        for (number, ((account, companion), case)) in companions.iter().zip(cases).enumerate() {
            let client = &harness.fixtures.clients[account.home];
            let request = request_id(harness.fixtures.env);
            let ended = client.unlink(&account.primary, &companion.session, request).await;
            ended.rpc_context("unlink")?;
            let replied_at = Instant::now();
            case.expected = "SIGNED_OUT";
            let at_sidecar = wait_for_refusal(async || self.sidecar.verdict(0, &case.token).await).await?;
            let latency = replied_at.elapsed();
            let at_gateway = wait_for_refusal(async || Ok(verdict_name(&self.gateway.check(&case.token)))).await?;
            match expect_verdict(at_sidecar, case).and(expect_verdict(at_gateway, case)) {
                // Skip the first sample: the gateways may still be reconnecting.
                Ok(_) if number == 0 => {}
                Ok(_) => stats.record(latency, None),
                Err(wrong) => stats.record_error(wrong),
            }
            bar.inc(1);
        }
        bar.finish_and_clear();
        Ok(stats)
    }
}

async fn check_all(
    cases: &[TokenCase],
    in_flight: usize,
    check: impl AsyncFn(usize, &TokenCase) -> CallResult,
) -> anyhow::Result<CallStats> {
    let at = Cell::new(0);
    let next = || cases.get(at.replace(at.get() + 1));
    drive(&Pace::Closed(in_flight), RunLength::Calls(cases.len() as u64), next, check).await
}

/// Polls until the verdict is not VALID or the timeout expires, and returns the last verdict.
async fn wait_for_refusal(mut probe: impl AsyncFnMut() -> io::Result<String>) -> anyhow::Result<String> {
    let deadline = Instant::now() + REVOCATION_TIMEOUT;
    loop {
        let actual = probe().await?;
        if actual != "VALID" || Instant::now() >= deadline {
            return Ok(actual);
        }
        sleep(POLL_INTERVAL).await;
    }
}

fn expect_verdict(actual: String, case: &TokenCase) -> CallResult {
    if actual == case.expected { Ok(None) } else { Err(format!("{actual} instead of {}", case.expected)) }
}

fn verdict_name(verdict: &Verdict) -> String {
    match verdict {
        Verdict::Valid(_) => "VALID".to_owned(),
        Verdict::SignedOut(_) => "SIGNED_OUT".to_owned(),
        other => format!("{other:?}"),
    }
}

/// The client crate's example gateway, killed on drop. It prints one line for each token on stdin.
struct ExampleGateway {
    _child: KillOnDrop,
    tokens: ChildStdin,
    lines: io::Lines<io::BufReader<ChildStdout>>,
}

impl ExampleGateway {
    fn start(program: &Path, harness: &Harness<'_>, first: &TokenCase) -> anyhow::Result<Self> {
        let mut command = Command::new(program);
        command.env("KINDRED_ADDRESS", harness.cluster.gateways().join(","));
        command.envs(harness.cluster.tls.iter().map(|dir| ("KINDRED_TLS", dir)));
        let child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut child = child.with_context(|| format!("start the example gateway {}", program.display()))?;
        let (tokens, lines) =
            child.stdin.take().zip(child.stdout.take()).context("open the pipes of the example gateway")?;
        let mut example = Self { _child: KillOnDrop(child), tokens, lines: io::BufReader::new(lines).lines() };
        example.expect_accepted(first).map_err(anyhow::Error::msg)?;
        Ok(example)
    }

    fn expect_accepted(&mut self, case: &TokenCase) -> CallResult {
        writeln!(self.tokens, "{}", case.token).map_err(|error| error.to_string())?;
        let actual = self.lines.next().and_then(Result::ok).ok_or("the example has ended")?;
        if actual.starts_with("accepted:") { Ok(None) } else { Err(actual) }
    }
}

/// A `kindred edge` process, killed on drop.
struct Sidecar {
    _child: KillOnDrop,
    address: String,
    connections: Vec<Mutex<Option<BufReader<TcpStream>>>>,
}

impl Sidecar {
    fn start(harness: &Harness<'_>, tokens_max: usize) -> anyhow::Result<Self> {
        let address = format!("127.0.0.1:{}", free_ports(1)?[0]);
        let mut command = kindred_launcher::command(&server_binary()?, None);
        command.args(["edge", "--lifeline", "--log", "error", "--listen", &address]);
        command.args(["--address", &harness.cluster.gateways().join(","), "--tokens", &tokens_max.to_string()]);
        // The sidecar then makes the same check as the in-process gateway, which sees no request and no proof.
        command.arg("--allow-bearer-tokens");
        match &harness.cluster.tls {
            Some(dir) => command.arg("--tls").arg(dir),
            None => command.arg("--plaintext"),
        };
        let child = command.stdin(Stdio::piped()).spawn().context("start the sidecar")?;
        let connections = (0..SIDECAR_CONNECTIONS).map(|_| Mutex::default()).collect();
        Ok(Self { _child: KillOnDrop(child), address, connections })
    }

    /// Requests a token's verdict on the given connection, as NGINX would.
    async fn verdict(&self, connection: usize, token: &str) -> io::Result<String> {
        let mut slot = self.connections[connection % SIDECAR_CONNECTIONS].lock().await;
        if let Some(mut stream) = slot.take()
            && let Ok((actual, is_closing)) = request_verdict(&mut stream, token).await
        {
            *slot = (!is_closing).then_some(stream);
            return Ok(actual);
        }
        // There is no connection yet, or the sidecar closed it at its maximum age.
        let stream = TcpStream::connect(&self.address).await?;
        stream.set_nodelay(true)?;
        let mut stream = BufReader::new(stream);
        let (actual, is_closing) = request_verdict(&mut stream, token).await?;
        *slot = (!is_closing).then_some(stream);
        Ok(actual)
    }
}

struct KillOnDrop(Child);

impl Drop for KillOnDrop {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Returns the verdict and whether the sidecar is closing the connection.
async fn request_verdict(stream: &mut BufReader<TcpStream>, token: &str) -> io::Result<(String, bool)> {
    let request = format!("GET / HTTP/1.1\r\nhost: edge\r\nauthorization: Bearer {token}\r\n\r\n");
    stream.write_all(request.as_bytes()).await?;
    let mut headers = BTreeMap::new();
    let mut line = String::new();
    stream.read_line(&mut line).await?;
    let is_accepted = line.starts_with("HTTP/1.1 200 ");
    loop {
        line.clear();
        if stream.read_line(&mut line).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let Some((name, value)) = line.trim_end().split_once(": ") else { break };
        headers.insert(name.to_owned(), value.to_owned());
    }
    let length = headers.get("content-length").and_then(|length| length.parse().ok()).unwrap_or_default();
    stream.read_exact(&mut vec![0; length]).await?;
    let verdict = headers.remove("x-kindred-verdict").unwrap_or_default();
    let actual =
        if is_accepted == (verdict == "VALID") { verdict } else { format!("{verdict} with the wrong status code") };
    Ok((actual, headers.get("connection").is_some_and(|value| value == "close")))
}

fn report(args: &Args, passes: &[Pass], refused: &CallStats) -> anyhow::Result<()> {
    let wrong: u64 = passes.iter().map(|pass| pass.stats.failed()).sum::<u64>() + refused.failed();
    if args.output == Output::Json {
        let pass = |Pass { checker, phase, stats }: &Pass| {
            let per_s = stats.per_second().round();
            json!({ "at": checker, "when": phase, "wrong": stats.errors, "checks_per_s": per_s })
        };
        output::json(&json!({
            "sessions": args.sessions,
            "unlinked": args.unlinked,
            "passes": json_list(passes, pass),
            "refused_after_ms": { "p50": refused.quantile_ms(0.5), "max": refused.quantile_ms(1.0) },
            "refused_otherwise": refused.errors,
            "wrong": wrong,
        }))?;
    } else {
        let mut grid = table(&["checked by", "while", "sessions", "wrong", "checks/s"]);
        for Pass { checker, phase, stats } in passes {
            let failed = stats.failed().to_string();
            let per_s = format!("{:.0}", stats.per_second());
            grid.add_row([(*checker).to_owned(), (*phase).to_owned(), args.sessions.to_string(), failed, per_s]);
        }
        println!("{grid}");
        println!(
            "{} unlinked: the sidecar refused them {:.0} ms (median), {:.0} ms (max) after the Unlink reply",
            args.unlinked,
            refused.quantile_ms(0.5),
            refused.quantile_ms(1.0)
        );
        for (error, count) in passes.iter().map(|pass| &pass.stats).chain([refused]).flat_map(|stats| &stats.errors) {
            println!("{count} × {error}");
        }
    }
    if wrong == 0 { Ok(()) } else { Err(Exit::failed(format!("{wrong} verdicts were wrong"))) }
}
